// Follows the daemon's events, and draws the page.

const HOUR_MS = 3_600_000;
/** Number of the newest samples behind the numbers that stand for "now". */
const NOW_SAMPLES = 5;
/** The daemon sends an overview each second. */
const SILENT_MS = 10_000;

const data = { overview: null, samples: [], ends: [] };
/** A copy of the data while the page is paused. */
let paused = null;
let builtFor = null;

/** Changes only the nodes that differ. A screen reader then repeats nothing, and a selection and the focus stay. */
function fill(target, ...content) {
  const next = target.cloneNode(false);
  next.append(...content.flat());
  const [present, wanted] = [target, next].map((parent) => [...parent.childNodes]);
  present.slice(wanted.length).forEach((node) => node.remove());
  wanted.forEach((node, index) => {
    const old = present[index];
    if (!old) target.append(node);
    else if (!old.cloneNode(false).isEqualNode(node.cloneNode(false))) old.replaceWith(node);
    else if (!old.isEqualNode(node)) fill(old, ...node.childNodes);
  });
}

function showState(text, tone, trouble = "") {
  fill(byId("state"), text);
  byId("state").dataset.tone = tone;
  fill(byId("trouble"), trouble);
  byId("trouble").hidden = !trouble;
}

function build(layout) {
  const tile = ([name]) => element("div", {}, element("dt", {}, name), element("dd"));
  const panel = ({ title, span, tall }, index) =>
    element(
      "section",
      { style: `--span: ${span}`, ...(tall && { "data-tall": "" }) },
      element("h2", { id: `title-${index}` }, title),
      // A wide table scrolls, so the keyboard must reach it.
      element("div", { class: "body", tabindex: 0, role: "region", "aria-labelledby": `title-${index}` }),
    );
  byId("tiles").replaceChildren(...layout.tiles.map(tile));
  byId("panels").replaceChildren(...layout.panels.map(panel));
  byId("work").hidden = byId("lookup").hidden = layout !== SIDECAR;
  builtFor = layout;
}

function draw() {
  const { overview, samples, ends } = paused ?? data;
  if (!overview || !samples.length || document.hidden) return;
  const layout = LAYOUTS[overview.role];
  if (layout !== builtFor) build(layout);
  const seconds = Number(byId("range").value);
  const columns = columnsOf(samples, seconds);
  const whole = new Period(columns.flatMap((column) => column.samples));
  const view = { overview, ends, seconds, columns, whole, now: new Period(samples.slice(-NOW_SAMPLES)) };
  document.title = `aft ${overview.role} ${overview.address}`;
  fill(byId("name"), `${overview.role} ${overview.address}`);
  fill(byId("about"), `${overview.storage && `store: ${overview.storage} · `}version ${overview.version}`);
  fill(byId("queue"), queueGroups(overview.queue));
  fill(byId("locks"), locksInUse(overview.locks));
  document.querySelectorAll("#tiles dd").forEach((tile, index) => fill(tile, layout.tiles[index][1](view)));
  document.querySelectorAll("#panels .body").forEach((body, index) => fill(body, layout.panels[index].draw(view)));
}

function receive(name, content) {
  if (name === "history") return Object.assign(data, { samples: content.samples, ends: content.buckets_s });
  if (name !== "overview") return;
  const now = content.sample.at_ms;
  // The history may end with this sample, and the daemon's clock may have been set back.
  const isKept = (sample) => now - HOUR_MS < sample.at_ms && sample.at_ms < now;
  Object.assign(data, { overview: content, samples: [...data.samples.filter(isKept), content.sample] });
  const failures = Object.values(content.failures).join("; ");
  showState(failures ? "Not ready" : "Ready", failures ? "bad" : "good", failures);
  document.body.classList.remove("stale");
  if (!paused) draw();
}

/** Reads server-sent events. EventSource cannot send a token, so this function parses the stream. */
async function read(response, onData) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    const events = (rest + part.value).split("\n\n");
    rest = events.pop();
    onData();
    for (const event of events) {
      const [, name, json] = event.match(/^event: (\w+)\ndata: (.*)$/s);
      receive(name, JSON.parse(json));
    }
  }
}

/** Asks for a token, and returns when the user has given one. */
function askForToken(why) {
  showState("Locked", "warn", why);
  byId("login").hidden = false;
  byId("token").focus();
  return new Promise((given) => {
    byId("login").onsubmit = (event) => {
      event.preventDefault();
      sessionStorage.setItem("aft-token", byId("token").value.replace(/[^!-~]/g, ""));
      byId("login").reset();
      byId("login").hidden = true;
      given();
    };
  });
}

/** Follows one stream to its end. Returns the pause before the next one, in milliseconds. */
async function follow() {
  const abort = new AbortController();
  let timer = null;
  const stayAlive = () => {
    clearTimeout(timer);
    timer = setTimeout(() => abort.abort(), SILENT_MS);
  };
  stayAlive();
  const response = await fetch("events", { headers: authorization(), signal: abort.signal });
  if (response.ok) return read(response, stayAlive).then(() => 200);
  document.body.classList.add("stale");
  if ([401, 403].includes(response.status)) return askForToken((await response.json()).detail).then(() => 0);
  showState("Waiting", "warn", await response.text());
  return 5000 + 5000 * Math.random();
}

function lost() {
  document.body.classList.add("stale");
  showState("No connection", "bad", "The daemon does not answer. This page connects again by itself.");
  return 2000;
}

function setDark(isDark) {
  document.documentElement.classList.toggle("dark", isDark);
  byId("dark").setAttribute("aria-pressed", isDark);
}

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
setDark(prefersDark.matches);
prefersDark.onchange = () => setDark(prefersDark.matches);
byId("dark").onclick = () => setDark(!document.documentElement.classList.contains("dark"));
byId("range").onchange = document.onvisibilitychange = draw;
byId("pause").onclick = () => {
  paused = paused ? null : { ...data };
  byId("pause").setAttribute("aria-pressed", Boolean(paused));
  draw();
};

(async () => {
  for (;;) {
    const pause = await follow().catch(lost);
    await new Promise((later) => setTimeout(later, pause));
  }
})();
