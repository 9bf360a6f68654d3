// Numbers as text, and sums of samples.

const NOTHING = "–";

function number(value) {
  if (value >= 1e6) return `${number(value / 1e6)} M`;
  if (value >= 1e4) return `${number(value / 1e3)} k`;
  return value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });
}

function duration(seconds) {
  const units = [[3600, "h"], [60, "min"], [1, "s"], [1e-3, "ms"], [1e-6, "µs"]];
  const [unit, name] = units.find(([unit]) => seconds >= unit) ?? [1e-3, "ms"];
  return `${number(seconds / unit)} ${name}`;
}

const millis = (ms) => (ms === null ? NOTHING : duration(ms / 1000));
const ago = (ms) => (ms < 1000 ? "just now" : `${millis(ms)} ago`);
const percent = (part, all) => (all ? `${number((100 * part) / all)} %` : NOTHING);
const sum = (values) => values.reduce((all, value) => all + value, 0);

function bytes(count) {
  const power = Math.min(3, Math.floor(Math.log2(Math.max(count, 1)) / 10));
  return `${number(count / 1024 ** power)} ${["B", "KiB", "MiB", "GiB"][power]}`;
}

/** Samples that follow each other, as one period. `of` picks a number of one sample. */
class Period {
  constructor(samples) {
    this.samples = samples;
    this.seconds = sum(samples.map((sample) => sample.ms)) / 1000;
  }

  total(of) {
    return sum(this.samples.map(of));
  }

  rate(of) {
    return this.seconds ? this.total(of) / this.seconds : 0;
  }

  most(of) {
    return Math.max(0, ...this.samples.map(of));
  }

  /** The number of requests in each bucket of durations. The last bucket has no upper end. */
  requests(ends) {
    return [...ends, Infinity].map((_, bucket) => this.total((sample) => sample.requests[bucket] ?? 0));
  }

  /** The upper end of the bucket in which this share of the requests is reached, as text. */
  quantile(ends, share) {
    const counts = this.requests(ends);
    let left = share * sum(counts);
    if (!left) return NOTHING;
    const bucket = counts.findIndex((count) => (left -= count) <= 0);
    return bucket in ends ? `≤ ${duration(ends[bucket])}` : `> ${duration(ends.at(-1))}`;
  }
}

const COLUMNS = 60;

/** Divides the last `seconds` into the columns of a chart. A sample stays in its column as time goes on. */
function columnsOf(samples, seconds) {
  const columns = Array.from({ length: COLUMNS }, () => []);
  const newest = samples.at(-1).at_ms;
  const place = (at) => Math.floor(Math.round((at - (newest % 1000)) / 1000) / (seconds / COLUMNS));
  for (const sample of samples) columns[COLUMNS - 1 - place(newest) + place(sample.at_ms)]?.push(sample);
  return columns.map((column) => new Period(column));
}
