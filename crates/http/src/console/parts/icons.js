// The icons: strokes on a grid of 24.

import { h } from "../lib/dom.js";

const CIRCLE = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18";
const PATHS = {
  overview: "M3 12h4l2.5-7 5 14 2.5-7h4",
  queues: "M4 5h16v4H4zM4 14h16M4 19h16",
  jobs: "M4 7l1.8 1.8L9 5.5M4 16l1.8 1.8L9 14.5M13 7.5h7M13 16.5h7",
  workers: "M4 5h16v6H4zM4 13h16v6H4zM7.5 8v.1M7.5 16v.1",
  topics: "M3 12h18M7 12c5 0 3-7 8-7h6M7 12c5 0 3 7 8 7h6",
  schedules: `${CIRCLE}M12 7.5V12l3 2`,
  locks: "M6 11h12a1 1 0 0 1 1 1v7a1 1 0 0 1-1 1H6a1 1 0 0 1-1-1v-7a1 1 0 0 1 1-1M8 11V8a4 4 0 0 1 8 0v3",
  cache: "M7 7h10v10H7zM10 3.5V7M14 3.5V7M10 17v3.5M14 17v3.5M3.5 10H7M3.5 14H7M17 10h3.5M17 14h3.5",
  good: `${CIRCLE}M8.2 12.3l2.6 2.6 5-5.4`,
  warning: "M12 4 21 19.5H3zM12 10.5v4M12 17v.1",
  bad: `${CIRCLE}M12 7.5V13M12 16.3v.1`,
  info: `${CIRCLE}M12 11v5.5M12 7.7v.1`,
  search: "M11 4.5a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13M16 16l4 4",
  retry: "M19.5 12a7.5 7.5 0 1 1-2.4-5.5L19.5 9M19.5 4.5V9H15",
  play: "M8 5.5v13l10.5-6.5z",
  pause: "M9 5.5v13M15 5.5v13",
  send: "M20 4 4 10.5l6.5 3 3 6.5zM10.5 13.5l4-4",
  remove: "M5 7h14M10 4h4M7 7l.8 13h8.4L17 7",
  edit: "M4 20l1-4.5L16 4.5 19.5 8l-11 11zM13.5 7l3.5 3.5",
  cancel: "M6.5 6.5l11 11M17.5 6.5l-11 11",
  left: "M14.5 6l-6 6 6 6",
  right: "M9.5 6l6 6-6 6",
  up: "M12 19V5M6.5 10.5 12 5l5.5 5.5",
  down: "M12 5v14M6.5 13.5 12 19l5.5-5.5",
  person: "M12 4a3.8 3.8 0 1 0 0 7.6A3.8 3.8 0 0 0 12 4M5 20a7 5.5 0 0 1 14 0",
  theme: `${CIRCLE}M12 3v18M12 8h7.5M12 12h9M12 16h7.5`,
  book: "M6 4h13v16H7a2 2 0 0 1-2-2V5a1 1 0 0 1 1-1M5 18a2 2 0 0 1 2-2h12M9.5 8.5h5",
  leave: "M10 4H5v16h5M10 12h10M16 8l4 4-4 4",
};

/** @typedef {keyof typeof PATHS} Icon */

/** @param {Icon} name */
export const icon = (name) => h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: PATHS[name] }));
