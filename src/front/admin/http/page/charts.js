// The charts: rates and percentiles from the differences between samples of a node's counters.

import { html, show, svg } from "./dom.js";
import { bytes, duration, microseconds, percent, rate } from "./units.js";

/** @typedef {Pick<Status, "now_ms" | "started_at_ms" | "counters" | "latency"> & {memory: number, isAlone: boolean}} Sample */
/** @typedef {ReturnType<typeof between>} Figures */
/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {(keyof Figures)[]} lines The first is the headline.
 * @property {(value: number) => string} unit
 * @property {string} note
 * @property {number} [limit] The top of the scale, if there is a natural one.
 */

const SPANS_MS = [30_000, 60_000, 120_000, 300_000];
const HISTORY_MS = Math.max(...SPANS_MS);
const HEADLINE_MS = 10_000;
/** No line is drawn between samples that are further apart. */
const GAP_MS = 5_000;

/** @type {Sample[]} */
let samples = [];

/** @param {Status} status */
export function showCharts({ now_ms, started_at_ms, counters, latency, ring }) {
  const own = ring.nodes.find((node) => node.id === ring.self);
  const isAlone = ring.n === 1 && ring.nodes.length === 1 && own !== undefined;
  const latest = { now_ms, started_at_ms, counters, latency, isAlone, memory: own?.memory ?? NaN };
  // After a restart the counters begin at zero.
  samples = samples.filter((old) => old.started_at_ms === started_at_ms && old.now_ms < now_ms);
  samples = [...samples.filter((old) => now_ms - old.now_ms <= HISTORY_MS), latest];

  const span = SPANS_MS.find((ms) => now_ms - samples[0].now_ms <= ms) ?? HISTORY_MS;
  const points = samples.slice(1).map((sample, at) => ({
    x: 100 - (100 * (now_ms - sample.now_ms)) / span,
    figures: sample.now_ms - samples[at].now_ms <= GAP_MS ? between(samples[at], sample) : null,
  }));
  const recent = between(samples.find((old) => now_ms - old.now_ms <= HEADLINE_MS) ?? latest, latest);
  const limit = own?.max_memory ? `limit ${bytes(own.max_memory)}` : "no limit";
  const reach = `across zones ${percent(recent.acrossZones)}, in the zone ${percent(recent.inZone)}`;
  /** @type {Chart[]} */
  const charts = [
    { title: "Requests", lines: ["requests", "errors"], unit: rate, note: `errors ${rate(recent.errors)}` },
    { title: "Hit ratio", lines: ["hits"], unit: percent, note: "of reads found a value" },
    { title: "Local share", lines: ["local", "acrossZones"], unit: percent, note: reach },
    { title: "Median latency", lines: ["p50", "p99"], unit: microseconds, note: `p99 ${microseconds(recent.p99)}` },
    { title: "Queueing time", lines: ["queued"], unit: microseconds, note: `admitted ${bytes(recent.admitted)}/s` },
    { title: "Memory", lines: ["memory"], unit: bytes, note: limit, limit: own?.max_memory ?? undefined },
  ];
  show("period", `figures of the last ${duration(HEADLINE_MS / 1000)}, charts of the last ${duration(span / 1000)}`);
  show("charts", ...charts.map((chart) => card(chart, recent, points)));
}

/** @param {Sample} from @param {Sample} to */
function between(from, to) {
  /** @param {Counter} name */
  const grown = (name) => Math.max(0, to.counters[name] - from.counters[name]);
  const seconds = (to.now_ms - from.now_ms) / 1000;
  const lookups = grown("read_hits") + grown("read_misses");
  const counts = to.latency.counts.map((sum, at) => Math.max(0, sum - from.latency.counts[at]));
  // A single node needs no leases.
  const local = to.isAlone && lookups > 0 ? 1 : grown("local_reads") / (grown("local_reads") + grown("reads"));
  const acrossZones = Math.min(1 - local, grown("cross_zone_reads") / Math.max(1, grown("local_reads") + grown("reads")));
  return {
    requests: grown("requests") / seconds,
    errors: grown("errors") / seconds,
    hits: grown("read_hits") / lookups,
    local,
    acrossZones,
    inZone: 1 - local - acrossZones,
    p50: percentile(0.5, to.latency.bounds_us, counts),
    p99: percentile(0.99, to.latency.bounds_us, counts),
    queued: grown("admission_wait_us") / Math.max(1, grown("admitted_batches")),
    admitted: grown("admitted_bytes") / seconds,
    memory: to.memory,
  };
}

/**
 * Interpolates within a bucket, as Prometheus does.
 * @param {number} fraction @param {number[]} bounds @param {number[]} counts
 */
function percentile(fraction, bounds, counts) {
  let rank = fraction * counts.reduce((sum, size) => sum + size, 0);
  for (const [at, size] of counts.entries()) {
    const low = bounds[at - 1] ?? 0;
    if (size > 0 && rank <= size) return low + (((bounds[at] ?? low) - low) * rank) / size;
    rank -= size;
  }
  return NaN;
}

/** @param {Chart} chart @param {Figures} recent @param {{x: number, figures: Figures | null}[]} points */
function card({ title, lines, unit, note, limit = 0 }, recent, points) {
  const series = lines.map((line) => points.map(({ figures }) => figures?.[line] ?? NaN));
  const greatest = Math.max(1, ...series.flat().filter(Number.isFinite));
  const top = unit === percent ? 1 : limit >= greatest ? limit : roundUp(greatest, unit === bytes ? 2 : 10);
  const plot = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" });
  lines.forEach((line, place) => {
    if (place > 0 && !series[place].some((value) => value > 0)) return;
    for (const run of runs(series[place].map((value, at) => [points[at].x, 100 - (100 * value) / top]))) {
      const d = `M${run.join("L")}h0`;
      if (place === 0) plot.append(svg("path", { class: "area", d: `${d}V100H${run[0][0]}Z` }));
      plot.append(svg("path", { class: `line ${line} ${run.length === 1 ? "dot" : ""}`, d }));
    }
  });
  const headline = recent[lines[0]];
  // A note may wrap after a comma, but never between a number and its unit.
  const clauses = note.split(/(?<=,) /).flatMap((clause) => [html("span", "clause", clause), " "]);
  const legend = html("small", lines[1] ? `legend ${lines[1]}` : "", ...clauses);
  return html(
    "article",
    "card chart",
    html("h3", "", title),
    html("strong", "figure", unit(headline)),
    Number.isFinite(headline) ? legend : html("small", "", "no recent data"),
    html("small", "scale", plot.hasChildNodes() ? unit(top) : ""),
    plot,
  );
}

/** @param {number} value @param {number} base */
function roundUp(value, base) {
  const power = base ** Math.floor(Math.log(value) / Math.log(base));
  return power * ([1, 2, 5].find((factor) => power * factor >= value) ?? 10);
}

/** Splits a line where it has no data. @param {number[][]} points */
function runs(points) {
  /** @type {number[][][]} */
  const all = [[]];
  for (const point of points) {
    if (Number.isFinite(point[1])) all[all.length - 1].push(point);
    else all.push([]);
  }
  return all.filter((run) => run.length > 0);
}
