/** The times of a cron expression in a zone. They are those of Python's worker, so both kinds can share a schedule. */

import { Cron } from "croner";
import { invalid } from "./errors.ts";

const NICKNAMES: Record<string, string> = {
  "@YEARLY": "0 0 1 1 *",
  "@ANNUALLY": "0 0 1 1 *",
  "@MONTHLY": "0 0 1 * *",
  "@WEEKLY": "0 0 * * 0",
  "@DAILY": "0 0 * * *",
  "@MIDNIGHT": "0 0 * * *",
  "@HOURLY": "0 * * * *",
};
const WEEKDAYS = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
const WEEKDAY_NUMBER = /(?<![/#\d])[1-7]/;
const FIELD_SIZES = [60, 60, 24, 31, 12, 7];

/** The fields of an expression, in capitals. */
function fieldsOf(expression: string): string[] {
  const text = expression.trim().toUpperCase();
  return (NICKNAMES[text] ?? text).split(/\s+/);
}

/** Why crons read the fields in different ways, if they do. No reading is then sure to be the one that the user means. */
function ambiguityOf(fields: string[]): string | undefined {
  // Only the day and the weekday take a question mark. So its place shows that the year comes last.
  if (fields.length === 6 && [fields[2], fields[4]].includes("?") && fields[3] !== "?") {
    return "it has the form of AWS, with the year last and Sunday as 1; leave out the year, and give the weekday by name";
  }
  if (fields[3] === "?" && fields[5]?.match(WEEKDAY_NUMBER)) {
    return "it has the form of Quartz, where Sunday is 1 and not 0; give the weekday by name";
  }
  const term = fields.at(-1)!.split(",").find(reachesSunday);
  if (term) return `some crons let the step ${term} reach Sunday; list the weekdays instead`;
  const field = fields.find((one, place) => longestStepIn(one) > FIELD_SIZES.at(place - fields.length)!);
  if (!field) return undefined;
  const advice = "use a step in the next larger field, or list the times";
  return `the step of ${field} is longer than its field, so only its start would match; ${advice}`;
}

/** Whether a term such as `1/2` reaches 7, the second number of Sunday. */
function reachesSunday(term: string): boolean {
  const [, start = "", step] = /^(\w+)\/([1-6])$/.exec(term) ?? [];
  const day = WEEKDAYS.includes(start) ? WEEKDAYS.indexOf(start) : Number(start);
  return day > 0 && day < 7 && (7 - day) % Number(step) === 0;
}

function longestStepIn(field: string): number {
  return Math.max(0, ...(field.match(/(?<=\/)\d+/g) ?? []).map(Number));
}

/** The fields of an expression that has only one reading, without question marks. */
function plainFields(expression: string): string[] {
  const fields = fieldsOf(expression);
  if (![5, 6].includes(fields.length)) {
    throw refusal(expression, "wrong", "it needs five fields, or six with the seconds first");
  }
  const ambiguity = ambiguityOf(fields);
  if (ambiguity) throw refusal(expression, "ambiguous", ambiguity);
  return fields.map((field) => (field === "?" ? "*" : field));
}

function refusal(expression: string, verdict: "wrong" | "ambiguous", why: string): Error {
  return invalid("expression", `the cron expression "${expression}" is ${verdict}: ${why}`);
}

function hasAllHours(hours: string): boolean {
  const times = new Cron(`0 ${hours} * * *`, { utcOffset: 0, sloppyRanges: true }).nextRuns(24);
  return new Set(times.map((time) => time.getUTCHours())).size === 24;
}

function momentIn(zone: string, timeS: number): Temporal.ZonedDateTime {
  return Temporal.Instant.fromEpochMilliseconds(Math.floor(timeS) * 1000).toZonedDateTimeISO(zone);
}

/** Times are seconds since the Unix epoch. A wall time is what the zone's clocks show, read as if it were UTC. */
export class CronTimes {
  /** The expression and the zone, as the record of a schedule has them. */
  readonly rule: string;
  readonly #cron: Cron;
  readonly #zone: string;
  readonly #namesHours: boolean;

  constructor(expression: string, zone: string) {
    this.rule = [...expression.trim().split(/\s+/), zone].join(" ");
    try {
      this.#zone = momentIn(zone, 0).timeZoneId;
    } catch {
      throw invalid("zone", `the time zone "${zone}" is not known: give a name such as Europe/Berlin`);
    }
    const fields = plainFields(expression);
    try {
      const [hours = "", days = "", , weekdays = ""] = fields.slice(-4);
      // As in Debian's cron, either the day or the weekday must match, unless one of them begins with a star.
      const domAndDow = days.startsWith("*") || weekdays.startsWith("*");
      this.#cron = new Cron(fields.join(" "), { utcOffset: 0, domAndDow, sloppyRanges: true });
      if (!this.#cron.nextRun()) throw new Error("no date matches");
      this.#namesHours = !hasAllHours(hours);
    } catch (error) {
      throw refusal(expression, "wrong", (error as Error).message);
    }
  }

  /**
   * The first later time, or `Infinity`. An expression that names hours follows the wall clock: it neither skips nor repeats a
   * time when the clocks change. One for all hours keeps its intervals.
   */
  after(timeS: number): number {
    return this.#namesHours ? this.#nextByWall(Math.floor(timeS)) : this.#nextByInterval(Math.floor(timeS));
  }

  /** A time in ISO 8601, with the zone's offset. */
  text(timeS: number): string {
    return momentIn(this.#zone, timeS).toString({ timeZoneName: "never" });
  }

  #offsetS(timeS: number): number {
    return momentIn(this.#zone, timeS).offsetNanoseconds / 1e9;
  }

  /** When the zone's clocks next change, or `Infinity`. */
  #changeAfter(timeS: number): number {
    return (momentIn(this.#zone, timeS).getTimeZoneTransition("next")?.epochMilliseconds ?? Infinity) / 1000;
  }

  #wallAfter(wallS: number): number {
    return (this.#cron.nextRun(new Date(wallS * 1000))?.getTime() ?? Infinity) / 1000;
  }

  #nextByWall(afterS: number): number {
    for (let wallS = afterS + this.#offsetS(afterS); (wallS = this.#wallAfter(wallS)) < Infinity;) {
      const timeS = this.#firstMomentOf(wallS);
      if (timeS > afterS) return timeS;
    }
    return Infinity;
  }

  /** The first moment at which the zone's clocks show a wall time, or have jumped over it. */
  #firstMomentOf(wallS: number): number {
    const wall = momentIn("UTC", wallS).toPlainDateTime();
    const timeS = wall.toZonedDateTime(this.#zone, { disambiguation: "earlier" }).epochMilliseconds / 1000;
    return timeS + this.#offsetS(timeS) === wallS ? timeS : this.#changeAfter(timeS);
  }

  #nextByInterval(afterS: number): number {
    for (let fromS = afterS; ;) {
      const offsetS = this.#offsetS(fromS);
      const timeS = this.#wallAfter(afterS + offsetS) - offsetS;
      const changeS = this.#changeAfter(fromS);
      if (timeS < changeS || timeS === Infinity) return timeS;
      // The clocks change first, so the search begins again at that second, with the new offset.
      fromS = changeS;
      afterS = changeS - 1;
    }
  }
}
