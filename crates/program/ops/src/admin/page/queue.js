// The queue and the locks, with which the page of a sidecar begins. A click on a group shows its messages.

const note = (text) => element("p", { class: "note" }, text);
const clock = (ms) => new Date(ms).toISOString().replace(/\.\d+/, "");

/** An idle worker leaves no trace in the store. So the state says only whether jobs run. */
function stateOf(row) {
  const warning = (text) => element("b", { "data-tone": "warn" }, text);
  if (!row.group) return warning("no group");
  const troubles = [row.is_paused && "paused", row.overdue && `${number(row.overdue)} overdue`].filter(Boolean);
  if (troubles.length) return warning(troubles.join(", "));
  if (row.held) return "working";
  return row.backlog ? warning("no job runs") : "nothing due";
}

function scheduleOf({ scheduled_ms }) {
  if (scheduled_ms === null) return "";
  // Any client can write the record, so the time may be beyond those that a Date has.
  const time = new Date(scheduled_ms).getTime();
  return element("small", {}, `last time: ${time ? clock(time) : "none yet"}`);
}

function queueGroups(queue) {
  if (!queue) return note("The groups are not counted yet.");
  const count = (name) => (row) => `${number(row[name])}${row.is_partial && row[name] ? "+" : ""}`;
  const link = ({ topic, group }) => element("button", { type: "button", "data-topic": topic, "data-group": group }, group);
  const rest = `${queue.rows.length} of ${number(queue.groups)}${queue.is_partial ? "+" : ""} groups, counted ${ago(queue.age_ms)}`;
  return [
    table([...queue.rows, ...queue.ungrouped], "No group consumes a topic.", [
      ["Topic", "name", (row) => [row.topic, scheduleOf(row)]],
      ["Group", "name", (row) => (row.group ? link(row) : NOTHING)],
      ["Backlog", "number", count("backlog")],
      ["Oldest message", "number", (row) => (row.backlog ? millis(row.oldest_age_ms) : NOTHING)],
      ["Held", "number", (row) => `${count("held")(row)}${row.limit ? ` of ${number(row.limit)}` : ""}`],
      ["Delayed", "number", count("delayed")],
      ["Dead letters", "number", (row) => element("span", row.dead_letters ? { "data-tone": "bad" } : {}, count("dead_letters")(row))],
      ["State", "", stateOf],
    ]),
    queue.rows.length ? element("small", {}, rest) : "",
  ];
}

/** The daemon's own errors do not include those of the consumers. An empty text if no group has dead letters. */
function deadLettersNote(queue) {
  if (!queue?.dead_letters) return "";
  return element("p", { "data-tone": "bad" }, `Dead letters: ${number(queue.dead_letters)}. A click on their group shows the causes.`);
}

function locksInUse(locks) {
  if (!locks) return note("The locks are not listed yet.");
  const rest = `${locks.is_partial ? "Further locks are in use. " : ""}Listed ${ago(locks.age_ms)}`;
  return [
    table(locks.rows, locks.is_partial ? "The first locks are free. aft locks lists all." : "No lock is in use.", [
      ["Name", "name", (row) => row.name],
      ["Token", "number", (row) => row.token ?? NOTHING],
      ["Lease", "number", (row) => (row.token ? millis(row.lease_left_ms) : "free")],
      ["Waiters", "number", (row) => number(row.waiters)],
    ]),
    locks.rows.length ? element("small", {}, rest) : "",
  ];
}

/** The most characters of an error that the page shows before a click. */
const SUMMARY_CHARS_MAX = 120;

function folded(text) {
  const summary = [...text.split("\n")[0]].slice(0, SUMMARY_CHARS_MAX).join("");
  const whole = element("span", {}, text);
  return summary === text ? whole : element("details", {}, element("summary", {}, `${summary}…`), whole);
}

/** The failed deliveries of a message, newest first. The daemon sends `null` for a text that this viewer may not see. */
function failuresOf({ history }) {
  const failure = ({ host, began_ms, ended_ms, error }) => {
    const circumstances = [clock(ended_ms), host && `on ${host}`, began_ms && `after ${millis(Math.max(ended_ms - began_ms, 0))}`];
    const cause = error === null ? "The text needs a token." : error || "The consumer has named no cause.";
    return element("li", {}, folded(cause), element("small", {}, circumstances.filter(Boolean).join(" ")));
  };
  return history.length ? element("ul", { class: "history" }, ...history.map(failure).reverse()) : NOTHING;
}

function messagesOf({ messages, is_partial }, ifEmpty) {
  return [
    table(messages, is_partial ? "" : ifEmpty, [
      ["Id", "text id", (row) => [row.id, element("small", {}, row.key && `key ${row.key}`)]],
      ["Due", "", (row) => [clock(row.due_ms), element("small", {}, row.consumer && "held")]],
      ["Deliveries", "number", (row) => number(row.deliveries)],
      ["Payload", "text", (row) => row.payload ?? bytes(row.bytes)],
      ["Last failures", "prose", failuresOf],
    ]),
    is_partial ? element("small", {}, "The group may have more. aft queue show --limit lists them.") : "",
  ];
}

/** The group whose messages the page shows, with the means to stop its requests. */
let shownGroup = null;

async function loadMessages(id, query, ifEmpty, signal) {
  byId(id).replaceChildren(note("Loading"));
  try {
    const response = await fetch(`messages?${new URLSearchParams(query)}`, { headers: authorization(), signal });
    byId(id).replaceChildren(...(response.ok ? messagesOf(await response.json(), ifEmpty) : [await response.text()]));
  } catch {
    if (!signal.aborted) byId(id).replaceChildren("The daemon does not answer.");
  }
}

function showGroup({ topic, group }) {
  // A late answer must not stand below the name of another group.
  shownGroup?.requests.abort();
  shownGroup = { topic, group, requests: new AbortController() };
  const { signal } = shownGroup.requests;
  byId("group-title").replaceChildren(`Group ${group} of the topic ${topic}`);
  byId("group").hidden = false;
  byId("group-title").focus();
  loadMessages("dead-letters", { topic, group, dead_letters: true }, "The group has no dead letter.", signal);
  loadMessages("messages", { topic, group }, "No message waits for the group.", signal);
}

byId("queue").onclick = ({ target }) => {
  const link = target.closest("tr")?.querySelector("button");
  if (link) showGroup(link.dataset);
};
byId("group-reload").onclick = () => showGroup(shownGroup);
byId("group-close").onclick = () => {
  byId("group").hidden = true;
  byId("queue").focus();
};
