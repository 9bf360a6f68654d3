// What the page shows for each kind of daemon. A tile is a name and a text. A panel has a width in sixths of the page.

const field = (name) => (sample) => sample[name];
const aborts = (sample) => sum(Object.values(sample.aborts));
const conflicts = (sample) => sample.aborts.conflict ?? 0;
const readsFrom = (source) => (sample) => sample.reads[source];
const perSecond = (of) => (period) => period.rate(of);
const largest = (name) => (period) => period.most(field(name));
const STATE_TONES = { live: "good", drained: "warn", ending: "warn", unready: "bad", silent: "bad", gone: "bad" };

const NODE = ["Node", "name", (row) => row.node];
const STATE = ["State", "", (row) => element("b", { "data-tone": STATE_TONES[row.state] }, row.state)];
const SILENCE = ["Last message", "number", (row) => (row.silent_ms === null ? "never" : `${millis(row.silent_ms)} ago`)];
const LIVE_NODES = ["Live nodes", ({ overview }) => `${overview.sample.nodes_live} of ${overview.nodes.length}`];

function abortsByReason({ whole }) {
  const reasons = new Set(whole.samples.flatMap((sample) => Object.keys(sample.aborts)));
  const rows = [...reasons].map((reason) => [reason, whole.total((sample) => sample.aborts[reason] ?? 0)]);
  const ended = whole.total((sample) => sample.commits + sample.read_only + aborts(sample));
  return table(rows.sort((a, b) => b[1] - a[1]), "No transaction was aborted in this period.", [
    ["Reason", "", ([reason]) => reason],
    ["Aborts", "number", ([, count]) => number(count)],
    ["Of all transactions", "number", ([, count]) => percent(count, ended)],
  ]);
}

const ERRORS = {
  title: "Recent errors",
  span: 6,
  draw: ({ overview }) => {
    const buried = deadLettersNote(overview.queue);
    if (buried && !overview.errors.length) return buried;
    const errors = table(overview.errors, "No error in the last hour.", [
      ["Last", "number", (error) => ago(overview.sample.at_ms - error.at_ms)],
      ["Count", "number", (error) => number(error.count)],
      ["Code", "name", (error) => error.code || error.name],
      ["What has happened", "prose", (error) => [error.detail, element("small", {}, error.advice && `Advice: ${error.advice}`)]],
    ]);
    return [buried, errors];
  },
};

const SIDECAR = {
  tiles: [
    ["Transactions/s", ({ now }) => number(now.rate((sample) => sample.commits + sample.read_only))],
    ["99 % of requests", ({ now, ends }) => now.quantile(ends, 0.99)],
    ["Conflicts/s", ({ now }) => number(now.rate(conflicts))],
    ["Replays/s", ({ now }) => number(now.rate(field("replays")))],
    ["Cache hits", ({ now }) => percent(now.total(readsFrom("cache")), now.total(({ reads }) => reads.cache + reads.store))],
    ["Running", ({ overview }) => number(overview.sample.running)],
    ["Memory", ({ overview }) => bytes(overview.sample.memory_bytes)],
    [
      "Store call",
      ({ now, overview }) => {
        const calls = now.total(field("store_calls"));
        if (overview.failures.store) return element("span", { "data-tone": "bad" }, "failing");
        return calls ? duration(now.total(field("store_us")) / calls / 1e6) : "idle";
      },
    ],
  ],
  panels: [
    {
      title: "Transactions per second",
      span: 3,
      tall: true,
      draw: (view) =>
        bars(view, [
          ["committed", "blue", perSecond(field("commits"))],
          ["read-only", "teal", perSecond(field("read_only"))],
          ["replayed", "grey", perSecond(field("replays"))],
          ["aborted", "orange", perSecond(aborts)],
        ]),
    },
    { title: "Requests by duration", span: 3, tall: true, draw: heatMap },
    {
      title: "Keys read per second",
      span: 2,
      draw: (view) =>
        bars(view, [
          ["cache", "blue", perSecond(readsFrom("cache"))],
          ["store", "orange", perSecond(readsFrom("store"))],
          ["own write", "teal", perSecond(readsFrom("own_write"))],
          ["no value", "grey", perSecond(readsFrom("missing"))],
        ]),
    },
    {
      title: "Store calls per second",
      span: 2,
      draw: (view) =>
        bars(view, [
          ["answered", "blue", perSecond((sample) => sample.store_calls - sample.store_errors)],
          ["failed", "orange", perSecond(field("store_errors"))],
        ]),
    },
    {
      title: "Garbage",
      span: 2,
      draw: (view) => [
        bars(view, [["superseded versions", "grey", largest("superseded")]]),
        element("small", {}, `${number(view.whole.total(field("garbage_deleted")))} deletions from the store in this period`),
      ],
    },
    {
      title: "Oldest running transactions",
      span: 4,
      draw: ({ overview }) =>
        table(overview.transactions, "No transaction runs.", [
          ["Attempt", "name", (row) => row.attempt],
          ["Age", "number", (row) => millis(row.age_ms)],
          ["Reads", "number", (row) => number(row.reads)],
          ["Writes", "number", (row) => number(row.writes)],
          ["Size", "number", (row) => bytes(row.bytes)],
          ["Waits for", "", (row) => row.waits_for],
        ]),
    },
    { title: "Aborts by reason", span: 2, draw: abortsByReason },
    {
      title: "Hot keys",
      span: 3,
      draw: ({ overview }) =>
        table(overview.hot_keys, "No key stands out.", [
          ["Key", "name", (row) => row.key],
          ["Reads/s", "number", (row) => number(row.reads)],
          ["Writes/s", "number", (row) => number(row.writes)],
          ["Conflicts/s", "number", (row) => number(row.conflicts)],
        ]),
    },
    {
      title: "Other nodes",
      span: 3,
      draw: (view) => [
        table(view.overview.nodes, "This node has no peers.", [
          NODE,
          STATE,
          ["Gossip lag", "number", (row) => millis(row.lag_ms)],
          ["Missing commits", "number", (row) => (row.missing === null ? NOTHING : number(row.missing))],
          SILENCE,
        ]),
        view.overview.nodes.length ? bars(view, [["largest gossip lag", "teal", largest("lag_ms")]], millis) : "",
      ],
    },
    ERRORS,
  ],
};

const MANAGER = {
  tiles: [
    LIVE_NODES,
    ["Commits/s", ({ now }) => number(now.rate(field("commits")))],
    ["Commits recovered from the store", ({ whole }) => number(whole.total(field("recovered")))],
  ],
  panels: [
    {
      title: "Commits per second, on all nodes",
      span: 4,
      tall: true,
      draw: (view) => bars(view, [["committed", "blue", perSecond(field("commits"))]]),
    },
    { title: "Live nodes", span: 2, tall: true, draw: (view) => bars(view, [["live", "teal", largest("nodes_live")]]) },
    {
      title: "Nodes",
      span: 6,
      draw: ({ overview }) =>
        table(overview.nodes, "No node has sent a heartbeat. Start a sidecar with --manager.", [
          NODE,
          STATE,
          ["Commits/s", "number", (row) => (row.commits === null ? NOTHING : number((1000 * row.commits) / overview.sample.ms))],
          SILENCE,
        ]),
    },
    ERRORS,
  ],
};

const BALANCER = {
  tiles: [LIVE_NODES, ["Running transactions", ({ overview }) => number(overview.sample.running)]],
  panels: [
    { title: "Running transactions", span: 3, draw: (view) => bars(view, [["on all nodes", "blue", largest("running")]]) },
    {
      title: "Nodes",
      span: 3,
      draw: ({ overview }) =>
        table(overview.nodes, "No node is known.", [NODE, STATE, ["Running", "number", (row) => number(row.running)]]),
    },
    ERRORS,
  ],
};

const LAYOUTS = { sidecar: SIDECAR, manager: MANAGER, lb: BALANCER };
