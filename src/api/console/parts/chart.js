// A chart of lines over time. Its legend has the newest values, or those under the pointer.

import { h } from "../lib/dom.js";
import { duration, relative } from "../lib/format.js";
import { redraw } from "../lib/live.js";
import { card } from "./basics.js";

const SPAN_MS_MIN = 30_000;

/** @type {{ title: string, share: number } | undefined} */
let pointer;

/**
 * The next round number, whose half is round too.
 * @param {number} value
 */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 3, 4, 6, 8].find((step) => step * unit >= value) ?? 10);
}

/**
 * @param {string} title
 * @param {string} unit
 * @param {Sample[]} samples
 * @param {[figure: string, label: string, tone: string][]} lines
 * @param {(value: number) => string} format
 * @param {number} topMin The end of the axis without data.
 * @param {number} topMax The end of an axis of shares.
 */
export function chart(title, unit, samples, lines, format, topMin = 1, topMax = Infinity) {
  const endMs = samples.at(-1)?.atMs ?? 0;
  const spanMs = Math.max(SPAN_MS_MIN, endMs - (samples[0]?.atMs ?? 0));
  const highest = Math.max(topMin, ...samples.flatMap(({ figures }) => lines.map(([name]) => (figures[name] ?? 0) * 1.05)));
  const top = Math.min(topMax, ceiling(highest));
  const x = (/** @type {Sample} */ sample) => 100 - ((endMs - sample.atMs) / spanMs) * 100;
  const share = pointer?.title === title ? pointer.share : undefined;
  const distance = (/** @type {Sample} */ sample) => Math.abs(x(sample) - 100 * (share ?? 1));
  const [shown] = [...samples].sort((one, other) => distance(one) - distance(other));

  const paths = lines.map(([name, , tone]) => {
    /**
     * Stretches without a gap.
     * @type {[number, number][][]}
     */
    const runs = [[]];
    for (const sample of samples) {
      const value = sample.figures[name];
      if (value === undefined) runs.push([]);
      else runs[runs.length - 1].push([x(sample), 100 - (value / top) * 100]);
    }
    const drawn = runs.filter((run) => run.length > 0);
    const line = (/** @type {number[][]} */ run) => `M${run.map((point) => point.map((it) => it.toFixed(2))).join("L")}h0`;
    return h(
      "g",
      { class: tone },
      h("path.area", { d: drawn.map((run) => `${line(run)}V100H${run[0][0]}z`).join("") }),
      h("path.line", { d: drawn.map(line).join("") }),
    );
  });
  const point = (/** @type {PointerEvent & { currentTarget: Element }} */ event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    pointer = event.type === "pointerleave" ? undefined : { title, share: (event.clientX - left) / width };
    redraw();
  };
  return card(
    title,
    share !== undefined && shown ? relative(shown.atMs - Date.now()) : unit,
    h(
      "dl.legend",
      lines.map(([name, label, tone]) => {
        const value = shown?.figures[name];
        return h("div", { class: tone }, h("dt", h("span.dot"), label), h("dd", value === undefined ? "–" : format(value)));
      }),
    ),
    h(
      "div.chart",
      { "aria-hidden": "true" },
      h(
        "div.ticks",
        [top, top / 2, 0].map((value) => h("span", format(value))),
      ),
      h(
        "svg",
        { viewBox: "0 0 100 100", preserveAspectRatio: "none", onpointermove: point, onpointerleave: point },
        h("path.grid", { d: "M0 0h100M0 50h100M0 100h100" }),
        paths.reverse(),
        share !== undefined && shown && h("path.cursor", { d: `M${x(shown)} 0v100` }),
      ),
      h("div.times", h("span", `${duration(spanMs)} ago`), h("span", "now")),
    ),
  );
}
