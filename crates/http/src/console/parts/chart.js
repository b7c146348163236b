// A chart of lines over the last minutes or the last hour, with marks for the events of the cluster. Its legend has the
// newest values, or those under the pointer.
//
// The plot is an SVG of 100 by 100 units that is stretched to fit, so each coordinate is a percentage, with y growing downwards.

import { nodeNowMs } from "../lib/api.js";
import { HOUR_MS, timeline } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { clock } from "../lib/format.js";
import { redraw } from "../lib/live.js";
import { here, withQuery } from "../lib/route.js";
import { card } from "./basics.js";

/** @typedef {[figure: string, label: string, tone: string]} ChartLine */

/** An hour has more samples than a chart has pixels, so all samples within `pointMs` become one point. */
const SPANS = [
  { name: "5m", title: "5 min", ms: 300_000, tickMs: 60_000, pointMs: 1 },
  { name: "1h", title: "1 h", ms: HOUR_MS, tickMs: 900_000, pointMs: 30_000 },
];
/** @type {Record<string, string>} */
export const EVENT_TONES = { election: "accent", start: "info", away: "bad", back: "good" };

/**
 * The chart that the pointer is over, and how far along it, from 0 to 1.
 * @type {{ title: string, share: number } | undefined}
 */
let pointer;

/**
 * The span in the address, or else the shorter one if it has all samples.
 * @param {Series} series
 */
function spanOf({ samples }) {
  const isYoung = (samples[0]?.atMs ?? Infinity) > nodeNowMs() - SPANS[0].ms;
  return SPANS.find(({ name }) => name === here().query.span) ?? SPANS[isYoung ? 0 : 1];
}

/**
 * The switch between the time spans.
 * @param {Series} series
 */
export const spans = (series) =>
  h(
    "nav.switch",
    { "aria-label": "Time span of the charts" },
    SPANS.map((span) =>
      h(
        "a",
        { href: withQuery({ span: span.name, after: here().query.after }), "aria-current": span === spanOf(series) && "true" },
        span.title,
      ),
    ),
  );

/**
 * The next round number, whose half is round too.
 * @param {number} value
 */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 3, 4, 6, 8].find((step) => step * unit >= value) ?? 10);
}

/**
 * Splits items where two neighbours do not belong together.
 * @template T
 * @param {T[]} items
 * @param {(before: T, item: T) => boolean} belong
 */
function runs(items, belong) {
  /** @type {T[][]} */
  const all = [];
  for (const [index, item] of items.entries()) {
    if (index > 0 && belong(items[index - 1], item)) all[all.length - 1].push(item);
    else all.push([item]);
  }
  return all;
}

/**
 * One point for several samples: their mean, or for a percentile the worst, which a mean would hide.
 * @param {Sample[]} samples
 * @param {string[]} names
 * @returns {Sample}
 */
function merged(samples, names) {
  const figure = (/** @type {string} */ name) => {
    const values = samples.flatMap(({ figures }) => figures[name] ?? []);
    if (values.length === 0) return undefined;
    return name === "slowest_us" ? Math.max(...values) : values.reduce((sum, value) => sum + value) / values.length;
  };
  return { atMs: samples[samples.length - 1].atMs, figures: Object.fromEntries(names.map((name) => [name, figure(name)])) };
}

/**
 * @param {string} title
 * @param {Child} aside
 * @param {Series} series
 * @param {ChartLine[]} lines
 * @param {(value: number) => string} format
 * @param {number} topMin The vertical axis reaches at least this value, even without data.
 * @param {number} topMax It reaches at most this value, for a share that cannot exceed the whole.
 */
export function chart(title, aside, series, lines, format, topMin = 1, topMax = Infinity) {
  const span = spanOf(series);
  const names = lines.map(([name]) => name);
  const startMs = nodeNowMs() - span.ms;
  const x = (/** @type {number} */ atMs) => Math.min(100, ((atMs - startMs) / span.ms) * 100);
  const bucket = (/** @type {Sample} */ { atMs }) => Math.ceil(atMs / span.pointMs);
  const samples = series.samples.filter(({ atMs }) => atMs >= startMs);
  const points = runs(samples, (before, sample) => bucket(before) === bucket(sample)).map((run) => merged(run, names));
  const highest = Math.max(topMin, ...points.flatMap(({ figures }) => names.map((name) => (figures[name] ?? 0) * 1.05)));
  const top = Math.min(topMax, ceiling(highest));
  const y = (/** @type {number} */ value) => 100 - (value / top) * 100;
  const share = pointer?.title === title ? pointer.share : undefined;
  const distance = (/** @type {Sample} */ { atMs }) => Math.abs(x(atMs) - 100 * (share ?? 1));
  const pointed = share === undefined ? undefined : [...points].sort((one, other) => distance(one) - distance(other))[0];
  const gapMs = 2.5 * Math.max(series.everyMs, span.pointMs);
  const paths = inDrawingOrder(lines, points).map((line) => curve(line, points, { x, y, gapMs }));

  const followPointer = (/** @type {PointerEvent & { currentTarget: Element }} */ event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    pointer = event.type === "pointerleave" ? undefined : { title, share: (event.clientX - left) / width };
    redraw();
  };
  const firstTickMs = Math.ceil(startMs / span.tickMs) * span.tickMs;
  const ticks = Array.from({ length: span.ms / span.tickMs }, (_, index) => firstTickMs + index * span.tickMs);
  return card(
    title,
    pointed ? clock(pointed.atMs, true) : aside,
    legend(lines, pointed ?? samples.at(-1), format),
    h(
      "div.chart",
      { "aria-hidden": "true" },
      h(
        "div.ticks",
        [top, top / 2, 0].map((value) => h("span", format(value))),
      ),
      h(
        "div.plot",
        { onpointermove: followPointer, onpointerleave: followPointer },
        h(
          "svg",
          { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
          h("path.grid", { d: "M0 0h100M0 50h100M0 100h100" }),
          paths,
          pointed && h("path.cursor", { d: `M${x(pointed.atMs)} 0v100` }),
        ),
        marks(x, share !== undefined),
      ),
      h(
        "div.times",
        ticks.map((atMs) => h("span", { style: { x: `${x(atMs).toFixed(2)}%` } }, clock(atMs))),
      ),
    ),
  );
}

/**
 * A later line covers an earlier one where both are equal, so the failures show if every message fails. Lines that are always 0 are drawn
 * first, and cover no other.
 * @param {ChartLine[]} lines
 * @param {Sample[]} points
 */
function inDrawingOrder(lines, points) {
  const rising = lines.filter(([name]) => points.some(({ figures }) => figures[name]));
  const flat = lines.filter((line) => !rising.includes(line));
  return [...flat.reverse(), ...rising];
}

/**
 * One line with the area below it. It breaks off where it has no point for `gapMs`.
 * @param {ChartLine} line
 * @param {Sample[]} points
 * @param {{ x: (atMs: number) => number, y: (value: number) => number, gapMs: number }} scale
 */
function curve([name, , tone], points, { x, y, gapMs }) {
  const known = points.filter(({ figures }) => figures[name] !== undefined);
  let stroke = "";
  let dots = "";
  let area = "";
  for (const stretch of runs(known, (before, point) => point.atMs - before.atMs < gapMs)) {
    const coordinates = stretch.map(({ atMs, figures }) => `${x(atMs).toFixed(2)},${y(figures[name] ?? 0).toFixed(2)}`);
    // The empty segment `h0` makes a lone point show as a dot.
    const path = `M${coordinates.join("L")}h0`;
    if (stretch.length > 1) stroke += path;
    else dots += path;
    // The area goes on down to the axis, and back along it.
    area += `${path}V100H${x(stretch[0].atMs).toFixed(2)}z`;
  }
  return h("g", { class: tone }, h("path.area", { d: area }), h("path.line", { d: stroke }), dots && h("path.line.lone", { d: dots }));
}

/** @param {ChartLine[]} lines @param {Sample | undefined} sample @param {(value: number) => string} format */
function legend(lines, sample, format) {
  const entries = lines.map(([name, label, tone]) => {
    const value = sample?.figures[name];
    return h("div", { class: tone }, h("dt", h("span.dot"), label), h("dd", value === undefined ? "–" : format(value)));
  });
  return h("dl.legend", entries);
}

/**
 * Events that would overlap share a mark. A lost node decides its colour.
 * @param {(atMs: number) => number} x
 * @param {boolean} isPointedAt Only then do the marks have their texts.
 */
function marks(x, isPointedAt) {
  const events = timeline()?.events.filter(({ at_ms }) => x(at_ms) >= 0) ?? [];
  return runs(events, (before, event) => x(event.at_ms) - x(before.at_ms) < 2).map((run) =>
    h(
      "span.mark",
      { class: EVENT_TONES[(run.find(({ kind }) => kind === "away") ?? run[0]).kind], style: { x: `${x(run[0].at_ms).toFixed(2)}%` } },
      isPointedAt &&
        h(
          "span.tip",
          run.slice(0, 5).map(({ at_ms, sentence }) => h("span", `${clock(at_ms, true)} ${sentence}`)),
          run.length > 5 && h("span", `and ${run.length - 5} more`),
        ),
    ),
  );
}
