// Charts and tables. Texts come from clients, so they only ever become text nodes.

function element(tag, attributes = {}, ...children) {
  const isSvg = ["svg", "rect", "line", "title"].includes(tag);
  const made = isSvg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

const byId = (id) => document.getElementById(id);

/** The frame of a chart. `marks` are the labels at the left, each with its height from 0 to 1. */
function chart(view, description, marks, shapes, legend) {
  const lines = marks.map(([, at]) => element("line", { x1: 0, x2: COLUMNS, y1: 1 - at, y2: 1 - at }));
  const labels = marks.map(([text, at]) => element("span", { style: `bottom: ${100 * at}%` }, text));
  const picture = { viewBox: `0 0 ${COLUMNS} 1`, preserveAspectRatio: "none", role: "img", "aria-label": description };
  const ends = [`${duration(view.seconds)} ago`, "now"].map((text) => element("span", {}, text));
  const key = ([text, colour]) => element("li", {}, element("i", { style: `background: var(--${colour})` }), text);
  return element(
    "div",
    { class: "chart" },
    element("div", { class: "scale", "aria-hidden": true }, ...labels),
    element("svg", picture, ...lines, ...shapes),
    element("div", { class: "axis", "aria-hidden": true }, ...ends),
    element("ul", { class: "legend" }, ...legend.map(key)),
  );
}

/** The next round number that is not below `value`. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [1, 2, 4, 6, 8, 10].map((factor) => factor * power).find((round) => round >= value);
}

/** Stacked bars. Each series has a name, a colour, and a function from a period to its value. */
function bars(view, series, format = number) {
  const stacks = view.columns.map((period) => series.map(([, , of]) => of(period)));
  const highest = Math.max(...stacks.map(sum));
  const top = roundUp(highest);
  const shapes = stacks.flatMap((stack, x) => {
    let y = 1;
    return series.flatMap(([name, colour], index) => {
      const height = stack[index] / top;
      const place = { x: x + 0.08, width: 0.84, y: (y -= height), height, fill: `var(--${colour})` };
      return height ? element("rect", place, element("title", {}, `${name}: ${format(stack[index])}`)) : [];
    });
  });
  const marks = [0, 0.5, 1].map((at) => [at ? format(at * top) : "0", at]);
  const legend = series.map(([name, colour, of]) => [`${name} ${format(of(view.now))}`, colour]);
  return chart(view, `Chart of the last ${duration(view.seconds)}. Highest bar: ${format(highest)}.`, marks, shapes, legend);
}

/** Requests by time and duration. The scale of the shades is logarithmic, so that a few slow requests show. */
function heatMap(view) {
  const rows = view.ends.length + 1;
  const cells = view.columns.map((period) => period.requests(view.ends));
  const most = Math.log1p(Math.max(...cells.flat()));
  const shapes = cells.flatMap((counts, x) =>
    counts.flatMap((count, row) => {
      const opacity = 0.15 + (0.85 * Math.log1p(count) ** 2) / most ** 2;
      const place = { x, width: 1, y: 1 - (row + 1) / rows, height: 1 / rows, fill: "var(--blue)", opacity };
      return count ? element("rect", { ...place, "shape-rendering": "crispEdges" }, element("title", {}, `${count} requests`)) : [];
    }),
  );
  const marks = [1e-4, 1e-3, 0.01, 0.1, 1, 10].map((end) => [duration(end), (view.ends.indexOf(end) + 1) / rows]);
  const [median, slow] = [0.5, 0.99].map((share) => view.whole.quantile(view.ends, share));
  const legend = [[`requests: median ${median}, 99 % ${slow}`, "blue"]];
  return chart(view, `Heat map of the last ${duration(view.seconds)}.`, marks, shapes, legend);
}

/** Each column has a heading, a class for its cells, and a function from a row to the content of the cell. */
function table(rows, ifEmpty, columns) {
  if (!rows.length) return element("p", { class: "note" }, ifEmpty);
  const heading = ([text, kind]) => element("th", { scope: "col", class: kind }, text);
  const cell = (row) => ([, kind, of]) => element("td", { class: kind }, ...[of(row)].flat());
  return element(
    "table",
    {},
    element("thead", {}, element("tr", {}, ...columns.map(heading))),
    element("tbody", {}, ...rows.map((row) => element("tr", {}, ...columns.map(cell(row))))),
  );
}
