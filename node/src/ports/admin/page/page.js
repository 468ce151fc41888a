// The operator's page: polls `api/v1/overview` and shows it. The node judges the cluster; this file only words and draws.
// Whatever the node sends becomes text, never markup.

/**
 * @typedef {{cause: string | null, action: string | null}} Advice
 * @typedef {{quorums: number | null, locks: number | null}} Margins
 * @typedef {Advice & {health: string, may_fail: number, margins?: Margins}} Verdict
 * @typedef {{version: string, keys: number, lag_s: number, memory_bytes: number, memory_max_bytes: number,
 *   ops_per_s: number}} Figures
 * @typedef {{round_trip_us: number, sent_packets: number, lost_packets: number, lag_ms: number}} Link
 * @typedef {{node: string, state: string, zone: string, addr: string, slots: number, clock_off_ms: number | null,
 *   problem: string | null, figures: Figures | null, link: Link | null}} Member
 * @typedef {{complete: number, short: number, ownerless: number, moving: boolean}} Slots
 * @typedef {{at_ms: number, ops_per_s: number, errors_per_s: number, hit_ratio: number | null, p50_s: number | null,
 *   p99_s: number | null, lag_s: number, memory_bytes: number}} Sample
 * @typedef {{event: string, at_ms: number} & Record<string, any>} Happening Its other fields depend on `event`.
 * @typedef {{acquired: number, contended: number, waited_us: number, lost: number}} LockUsage
 * @typedef {{voters: string[], unreachable: string[], leader: string | null, leaderless_ms: number,
 *   quarantine_ms: number, quarantined?: Record<string, number>, usage: LockUsage,
 *   table: {holders: number, waiters: number, keys: number} | null}} Locks
 * @typedef {{route: string, has_one_primary: boolean, primary: string | null, relay?: string | null,
 *   needs_majority?: boolean}} Routing
 * @typedef {{cluster: string, node: string, at_ms: number, verdict: Verdict, warnings: Advice[], members: Member[],
 *   slots: Slots, samples: Sample[], events: Happening[], conflicts: Record<string, number>,
 *   locks?: Locks | null, routing?: Routing | null}} Overview
 * @typedef {{type: string, bytes: number, expires_at_ms: number | null, written_at_ms: number, writer: string,
 *   version: string, clock: [string, number][]}} Entry
 * @typedef {{entry: Entry | null, may_be_evicted: boolean}} Copy
 * @typedef {{key: string, slot: number, agreement: "agree" | "differ" | "unknown", copies: Record<string, Copy>,
 *   unchecked: Record<string, string>}} Inspection
 * @typedef {"good" | "warn" | "bad" | "busy" | "plain" | "unknown"} Tone A class of page.css and a shape of index.html.
 * @typedef {Node | string | null | false} Child
 */

const POLL_MS = 2000;
const POLL_LIMIT_MS = 5000;
const CHART_SPAN_MS_MAX = 15 * 60_000;
/** Samples come every 5 s; a line across a longer pause would make figures up. */
const SAMPLE_GAP_MS = 16_000;
const MEMBERS_SHOWN = 8;
const EVENTS_SHOWN = 14;
/** Several clusters may be behind one proxy, each under a path of its own. */
const TOKEN_KEY = `rumour token ${location.pathname}`;

const page = {
  /** @type {Overview | null} */
  overview: null,
  /** By the browser's clock, as the node's may be wrong. */
  answeredAtMs: 0,
  /** @type {{what: string, why: string} | null} */
  failure: null,
  token: "",
  locked: false,
  polling: false,
  timer: 0,
  allMembers: false,
  allEvents: false,
  /** The number of the only look-up whose answer may be shown. */
  lookUp: 0,
  /** @type {number | null} Where the pointer is in a chart, from 0 to 1. */
  pointer: null,
};

// ---- Numbers and words

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const ROUGH = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const COMPACT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "full" });
const LIST = new Intl.ListFormat("en-GB");
const NONE = "–";

/** @param {number} n */
const rate = (n) => (n < 10_000 ? ROUGH : COMPACT).format(n);
/** @param {number} share */
const percent = (share) => `${Math.round(share * 1000) / 10}\u00a0%`;
/** @param {number} n @param {string} thing */
const count = (n, thing) => `${WHOLE.format(n)} ${thing}${n === 1 ? "" : "s"}`;
/** @param {string} text */
const sentence = (text) => (/[.!?]$/.test(text) ? text : `${text}.`);
/** @param {string[]} all */
const names = (all) => LIST.format(all.length > 5 ? [...all.slice(0, 4), `${all.length - 4} more`] : all);

/** @param {number} n Told in thousands, as `--max-memory 512mb` counts. */
function bytes(n) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  while (n / 1000 ** unit >= 999.5 && unit < units.length - 1) unit += 1;
  return `${ROUGH.format(n / 1000 ** unit)}\u00a0${units[unit]}`;
}

/** @param {number} s */
function duration(s) {
  if (s === 0) return "0\u00a0ms";
  if (s < 0.0009995) return `${WHOLE.format(s * 1e6)}\u00a0µs`;
  if (s < 0.9995) return `${ROUGH.format(s * 1e3)}\u00a0ms`;
  return s < 120 ? `${ROUGH.format(s)}\u00a0s` : age(s * 1000);
}

/** @param {number} ms */
function age(ms) {
  const s = Math.max(0, Math.round(ms / 1000));
  if (s < 120) return `${s}\u00a0s`;
  if (s < 7200) return `${Math.floor(s / 60)}\u00a0min`;
  return s < 172_800 ? `${Math.floor(s / 3600)}\u00a0h` : `${Math.floor(s / 86_400)}\u00a0days`;
}

// ---- Elements

/** @param {string} id */
function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html lacks #${id}`);
  return element;
}

/** @param {string} namespace */
function maker(namespace) {
  /** @param {string} tag @param {Record<string, string | number>} attributes @param {Child[]} children */
  return (tag, attributes = {}, ...children) => {
    const element = document.createElementNS(namespace, tag);
    for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
    element.append(...children.filter((child) => child !== null && child !== false));
    return element;
  };
}

const html = maker("http://www.w3.org/1999/xhtml");
const svg = maker("http://www.w3.org/2000/svg");

/** @param {Tone} tone */
const icon = (tone) =>
  svg("svg", { class: `icon ${tone}`, "aria-hidden": "true" }, svg("use", { href: `#${tone}` }));
/** @param {string} text */
const soft = (text) => html("span", { class: "soft" }, text);
/** @param {string} text */
const clipped = (text) => html("span", { class: "clipped", title: text }, text);
/** @param {string} text With commands in backticks, as the node writes them. */
const prose = (text) => text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? html("code", {}, part) : part));

/** @param {string} id @param {Child[]} children */
function show(id, ...children) {
  patch(byId(id), html("div", {}, ...children));
}

/** @param {Node} node */
const identity = (node) => `${node.nodeName} ${node instanceof Element ? node.getAttribute("data-key") : ""}`;

/**
 * Gives `shown` the children of `wanted` and touches only what differs, so that a selection outlives a poll.
 * @param {Element} shown @param {Element} wanted
 */
function patch(shown, wanted) {
  const spare = [...shown.childNodes];
  const children = [...wanted.childNodes].map((child) => {
    const id = identity(child);
    const at = spare.findIndex((old) => identity(old) === id);
    const [old] = at < 0 ? [] : spare.splice(at, 1);
    if (old instanceof Element && child instanceof Element) {
      for (const name of old.getAttributeNames()) if (!child.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of child.attributes)
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      patch(old, child);
    } else if (old && old.nodeValue !== child.nodeValue) {
      old.nodeValue = child.nodeValue;
    }
    return old ?? child;
  });
  for (const old of spare) old.remove();
  children.forEach((child, at) => {
    if (shown.childNodes[at] !== child) shown.insertBefore(child, shown.childNodes[at] ?? null);
  });
}

/** @param {string} id @param {boolean} needed @param {boolean} open @param {string} offer */
function showMore(id, needed, open, offer) {
  byId(id).hidden = !needed;
  byId(id).setAttribute("aria-expanded", String(open));
  show(id, open ? "Show fewer" : offer);
}

// ---- Must I act?

/** @type {Record<string, [Tone, string, string] | undefined>} With the word, and its sign in the title of the tab. */
const HEALTH = {
  healthy: ["good", "Healthy", "✓"],
  degraded: ["warn", "Degraded", "▲"],
  unavailable: ["bad", "Unavailable", "✕"],
};

/** @param {Overview} overview */
function margin({ verdict, slots, routing }) {
  if (slots.ownerless > 0) return "Some keys have no copy that this node can reach.";
  const [danger, safety] = routing?.needs_majority
    ? ["routed commands need a majority", "the rest are still a majority"]
    : ["some keys would have no copy left", "every key still has a copy"];
  if (verdict.may_fail === 0) return `No node may fail: ${danger}.`;
  const nodes = count(verdict.may_fail, verdict.health === "healthy" ? "node" : "more node");
  return `${nodes} may fail, and ${safety}.`;
}

/** @param {Margins} margins */
function survival({ quorums, locks }) {
  const lost = "are unavailable";
  const keys = quorums === null ? `${lost} for some or all keys` : `survive ${count(quorums, "failure")}`;
  const group = locks === null ? lost : `survive ${count(locks, "failure")}`;
  return `Quorums ${keys}. Locks ${group}.`;
}

/** @param {Routing} routing */
function leadership({ route, has_one_primary, primary, relay, needs_majority }) {
  const nobody = has_one_primary ? "No node is the primary" : "Each slot has its own primary";
  const who = primary ? `${primary} is the primary${relay ? `, reached through ${relay}` : ""}` : nobody;
  const sides = needs_majority ? "only a majority continues" : "both sides continue";
  return `${who} (route ${route}). In a partition, ${sides}.`;
}

/** @param {Overview} overview */
function showVerdict(overview) {
  const { verdict, warnings } = overview;
  const [known, word, sign] = HEALTH[verdict.health] ?? ["unknown", verdict.health, "?"];
  const tone = page.failure ? "unknown" : known;
  const rest = warnings.length ? `${count(warnings.length, "warning")} below` : "nothing to do";
  const cause = verdict.cause ?? (known === "good" ? rest : "");
  const headline = page.failure
    ? [html("b", {}, "Unknown"), `: it was ${verdict.health} at ${CLOCK.format(page.answeredAtMs)}.`]
    : [html("b", {}, word), ...prose(sentence(cause && `: ${cause}`))];
  const details = page.failure
    ? [verdict.cause && html("p", {}, "Cause at that time: ", ...prose(sentence(verdict.cause)))]
    : [
        html("p", {}, margin(overview), overview.slots.moving && " Slots are moving."),
        verdict.margins ? html("p", {}, survival(verdict.margins)) : null,
        overview.routing ? html("p", {}, leadership(overview.routing)) : null,
        verdict.action && html("p", {}, html("b", {}, "What to do: "), ...prose(sentence(verdict.action))),
      ];
  show(
    "judgement",
    html("div", { class: `judgement ${tone}` }, icon(tone), html("h1", {}, ...headline), ...details),
  );
  show("warnings", ...warnings.map(warning));
  document.title = `${page.failure ? "? No answer" : `${sign} ${word}`} · ${overview.cluster}`;
}

/** @param {Advice} advice */
function warning({ cause, action }) {
  const words = html(
    "p",
    {},
    html("b", {}, ...prose(sentence(cause ?? "Warning"))),
    " ",
    ...prose(action ?? ""),
  );
  return html("li", { "data-key": cause ?? "" }, icon("warn"), words);
}

// ---- Who is ill?

/** @param {Member} member @returns {Tone} */
function memberTone({ state, problem }) {
  if (state === "down") return "bad";
  if (state === "joining" || state === "leaving") return "busy";
  return state === "healthy" && !problem ? "good" : "warn";
}

/** @param {Figures} figures @returns {Child[]} */
function memory({ memory_bytes: used, memory_max_bytes: limit }) {
  if (!limit) return [bytes(used)];
  const filled = svg("rect", {
    width: `${Math.min(100, Math.round((100 * used) / limit))}%`,
    height: "100%",
  });
  return [
    bytes(used),
    soft(` of ${bytes(limit)}`),
    svg("svg", { class: "meter", "aria-hidden": "true" }, filled),
  ];
}

/** Shows loss and backlog only where they matter. @param {Link} link @returns {Child[]} */
function linkFigures(link) {
  const loss = (100 * link.lost_packets) / Math.max(1, link.sent_packets);
  return [
    duration(link.round_trip_us / 1e6),
    loss >= 0.1 && soft(` · ${loss.toFixed(1)} % lost`),
    link.lag_ms >= 1000 && soft(` · ${duration(link.lag_ms / 1000)} behind`),
  ];
}

/** @param {Member} member @param {string} asked */
function memberRow(member, asked) {
  const { node, state, problem, figures, clock_off_ms: off } = member;
  const tone = memberTone(member);
  // Joining and leaving say it all, and "healthy" beside a problem would contradict it.
  const detail = tone !== "busy" && state !== "healthy" && problem && soft(` · ${problem}`);
  const condition = html("span", {}, state === "healthy" ? (problem ?? "up") : state, detail || null);
  /** @param {Child[]} content */
  const number = (...content) => html("td", { class: "number" }, ...(content[0] ? content : [soft(NONE)]));
  return html(
    "tr",
    { "data-key": node, class: tone },
    html("th", { scope: "row" }, clipped(node), node === asked && soft(" (this node)")),
    html("td", {}, html("div", { class: "state" }, icon(tone), condition)),
    html("td", {}, member.zone ? clipped(member.zone) : soft(NONE)),
    number(figures && duration(figures.lag_s)),
    number(...(figures ? memory(figures) : [])),
    number(off !== null && `${off > 0 ? "+" : off < 0 ? "−" : ""}${duration(Math.abs(off) / 1000)}`),
    number(figures && rate(figures.ops_per_s)),
    number(figures && WHOLE.format(figures.keys)),
    number(WHOLE.format(member.slots)),
    number(...(member.link ? linkFigures(member.link) : [])),
    html("td", { class: "soft" }, figures?.version ?? NONE),
    html("td", { class: "soft" }, member.addr || NONE),
  );
}

/** @param {Overview} overview */
function showMembers({ members, node }) {
  /** @type {Map<string, number>} */
  const states = new Map();
  for (const member of members) {
    const state = member.state === "healthy" && member.problem ? "with a problem" : member.state;
    states.set(state, (states.get(state) ?? 0) + 1);
  }
  show("members-note", [...states].map(([state, n]) => `${n} ${state}`).join(", "));
  // Only those that are well are ever folded away.
  const few = Math.max(MEMBERS_SHOWN, members.findLastIndex((member) => memberTone(member) !== "good") + 1);
  show(
    "members",
    ...(page.allMembers ? members : members.slice(0, few)).map((member) => memberRow(member, node)),
  );
  showMore(
    "all-members",
    members.length > few,
    page.allMembers,
    `Show ${members.length - few} more, all healthy`,
  );
}

// ---- Are copies missing?

/** @param {Slots} slots */
function showSlots({ complete, short, ownerless, moving }) {
  const all = complete + short + ownerless;
  const parts = [
    { kind: "complete", n: complete, label: "complete" },
    { kind: "short", n: short, label: "missing an owner" },
    { kind: "ownerless", n: ownerless, label: "without any owner" },
  ];
  // A single lost slot must still be seen.
  const widths = parts.map(({ n }) => n && Math.max(n, all / 100));
  const whole = widths.reduce((sum, width) => sum + width) || 1;
  let x = 0;
  const pieces = parts.map(({ kind }, at) => {
    const width = (100 * widths[at]) / whole;
    x += width;
    return svg("rect", { class: kind, x: `${x - width}%`, width: `${width}%`, height: "100%" });
  });
  const legend = parts.map(({ kind, n, label }) => {
    const swatch = svg(
      "svg",
      { "aria-hidden": "true" },
      svg("rect", { class: kind, width: "100%", height: "100%" }),
    );
    return html(
      "li",
      n ? {} : { class: "soft" },
      swatch,
      html(n ? "b" : "span", {}, WHOLE.format(n)),
      ` ${label}`,
    );
  });
  const label = `Slots: ${parts.map((part) => `${WHOLE.format(part.n)} ${part.label}`).join(", ")}`;
  show(
    "slots",
    svg("svg", { class: "bar", role: "img", "aria-label": label }, ...pieces),
    html("ul", { class: "legend" }, ...legend),
  );
  show(
    "slots-note",
    `keys are spread over ${count(all, "slot")}`,
    ...(moving ? [" · ", icon("busy"), " ", html("b", {}, "slots are moving")] : []),
  );
}

// ---- Do clients feel it?

/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {keyof Sample} field
 * @property {(value: number) => string} format
 * @property {number} least The scale ends no lower, so that noise does not look like a mountain.
 * @property {string} [idle] The summary when there is nothing but zeros.
 */

/** @type {Chart[]} */
const CHARTS = [
  {
    title: "Operations",
    field: "ops_per_s",
    format: (n) => `${rate(n)}/s`,
    least: 10,
    idle: "No operations.",
  },
  {
    title: "Errors",
    field: "errors_per_s",
    format: (n) => `${rate(n)}/s`,
    least: 1,
    idle: "None. Client errors are not counted.",
  },
  { title: "Hit ratio", field: "hit_ratio", format: percent, least: 1 },
  { title: "Latency", field: "p99_s", format: duration, least: 0.001 },
  {
    title: "Replication lag",
    field: "lag_s",
    format: duration,
    least: 1,
    idle: "No lag was observed.",
  },
  { title: "Memory", field: "memory_bytes", format: bytes, least: 1e6 },
];

/** @param {number} value Rounded up to where a scale may end. */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 1.5, 2, 3, 4, 5, 6, 8].find((step) => step * power >= value) ?? 10);
}

/** @param {Sample[]} samples @param {keyof Sample} field */
const valuesOf = (samples, field) => samples.map((sample) => sample[field]).filter((value) => value !== null);

/**
 * Paths in a box of 100 by 100, broken where samples or values are missing.
 * @param {Sample[]} samples @param {keyof Sample} field @param {(at_ms: number) => number} xOf @param {number} top
 */
function paths(samples, field, xOf, top) {
  /** @type {string[][][]} */
  const runs = [];
  let previousMs = -Infinity;
  for (const { at_ms, [field]: value } of samples) {
    if (value === null) {
      previousMs = -Infinity;
      continue;
    }
    if (at_ms - previousMs > SAMPLE_GAP_MS) runs.push([]);
    runs[runs.length - 1].push([xOf(at_ms).toFixed(2), (100 - (100 * value) / top).toFixed(1)]);
    previousMs = at_ms;
  }
  return {
    // `h0` makes a dot of a lone sample.
    line: runs.map((run) => `M${run.join(" ")}h0`).join(""),
    area: runs.map((run) => `M${run.join(" ")}V100H${run[0][0]}z`).join(""),
  };
}

/** @param {Chart} chart @param {Sample[]} samples */
function summary({ field, format, idle }, samples) {
  const values = valuesOf(samples, field);
  if (!samples.length) return "No samples yet.";
  if (!values.length) return field === "hit_ratio" ? "No key was looked up." : "No operations.";
  const [low, high] = [Math.min(...values), Math.max(...values)];
  if (high === 0 && idle) return idle;
  const subject = field === "p99_s" ? "p99 " : "";
  if (format(low) === format(high)) return `${subject}${subject ? "steady" : "Steady"} at ${format(high)}.`;
  // The worst moment is what one looks up among the events.
  const worst = field === "hit_ratio" ? low : high;
  const when = CLOCK.format(samples.findLast((sample) => sample[field] === worst)?.at_ms);
  return `${subject}${format(low)} to ${format(high)}, ${worst === low ? "lowest" : "highest"} at ${when}.`;
}

/**
 * @param {Chart} chart @param {Sample[]} samples @param {Sample | undefined} read
 * @param {(at_ms: number) => number} xOf @param {number} spanMs
 */
function figure(chart, samples, read, xOf, spanMs) {
  const { title, field, format, least } = chart;
  const high = Math.max(0, ...valuesOf(samples, field));
  const top = ceiling(Math.max(least, high));
  const { line, area } = paths(samples, field, xOf, top);
  const latency = field === "p99_s";
  /** @param {keyof Sample} which */
  const value = (which) => {
    const number = read?.[which];
    return typeof number === "number" ? format(number) : NONE;
  };
  /** @param {string} text */
  const small = (text) => html("small", { class: "soft" }, text);
  const reading = latency
    ? [small(`p50\u00a0${value("p50_s")}`), " ", small("p99\u00a0"), value(field)]
    : [value(field)];
  const words = summary(chart, samples);
  const drawing = svg(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
    svg("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100" }),
    svg("path", { class: "area", d: area }),
    latency && svg("path", { class: "trace second", d: paths(samples, "p50_s", xOf, top).line }),
    svg("path", { class: "trace", d: line }),
    page.pointer !== null && !!read && svg("path", { class: "cursor", d: `M${xOf(read.at_ms)} 0V100` }),
  );
  return html(
    "figure",
    field === "errors_per_s" && high > 0 ? { class: "bad" } : {},
    html("div", { class: "top" }, html("h3", {}, title), html("span", { class: "reading" }, ...reading)),
    svg(
      "svg",
      { class: "plot", role: "img", "aria-label": `${title}: ${words}` },
      drawing,
      svg("text", { y: -4 }, format(top)),
    ),
    html(
      "div",
      { class: "axis", "aria-hidden": "true" },
      html("span", {}, `−${age(spanMs)}`),
      html("span", {}, page.failure ? "last response" : "now"),
    ),
    html("figcaption", {}, words),
  );
}

/** Rounds up to a time that `age` shows exactly, so that the axis changes rarely. @param {number} historyMs */
function chartSpan(historyMs) {
  const stepMs = historyMs <= 120_000 ? 10_000 : 60_000;
  return Math.max(1, Math.ceil(historyMs / stepMs)) * stepMs;
}

/** @param {Overview} overview */
function showCharts(overview) {
  const endMs = Math.max(overview.at_ms, overview.samples.at(-1)?.at_ms ?? 0);
  const samples = overview.samples.filter((sample) => sample.at_ms >= endMs - CHART_SPAN_MS_MAX);
  const spanMs = chartSpan(endMs - Math.min(endMs, ...samples.map((sample) => sample.at_ms)));
  const startMs = endMs - spanMs;
  const readMs = startMs + (page.pointer ?? 1) * spanMs;
  /** @param {Sample} sample */
  const distance = (sample) => Math.abs(sample.at_ms - readMs);
  const [read] = samples
    .filter((sample) => distance(sample) <= SAMPLE_GAP_MS)
    .sort((a, b) => distance(a) - distance(b));
  /** @param {number} at_ms */
  const xOf = (at_ms) => (100 * (at_ms - startMs)) / spanMs;
  show("charts", ...CHARTS.map((chart) => figure(chart, samples, read, xOf, spanMs)));
  const moment = html("b", {}, `values at ${CLOCK.format(read?.at_ms ?? readMs)}`);
  show("charts-note", "all reachable nodes, ", page.pointer === null ? `last ${age(spanMs)}` : moment);
}

// ---- What changed?

/** @param {Happening} event @returns {[Tone, string]} */
function memberChanged({ node, from, to }) {
  if (to === "down") return ["bad", `${node} went down.`];
  if (to === "suspect") return ["warn", `${node} stopped answering.`];
  if (to === "healthy")
    return ["good", from === "joining" ? `${node} finished joining.` : `${node} came back.`];
  return ["busy", `${node} began ${to}.`];
}

/** @param {Happening} event @returns {[Tone, string]} */
function configured({ members, added, removed, restarted }) {
  const changes = [
    added.length && `${names(added)} admitted`,
    removed.length && `${names(removed)} removed`,
    restarted.length && `${names(restarted)} back after a restart`,
  ].filter(Boolean);
  const what = changes.length ? `: ${changes.join("; ")}` : "";
  return ["plain", `The cluster has ${count(members.length, "member")}${what}.`];
}

/**
 * In the past tense, so that an old event is not taken for the present state.
 * @type {Record<string, ((event: Happening, asked: string) => [Tone, string]) | undefined>}
 */
const SENTENCES = {
  serving: (_, asked) => ["good", `${asked} began to serve.`],
  member_joined: (e) => ["plain", e.restarted ? `${e.node} restarted.` : `${e.node} joined.`],
  member_left: (e) => ["plain", `${e.node} left.`],
  member_changed: memberChanged,
  configured,
  slots_gained: (e, asked) => ["busy", `${asked} began to take over ${count(e.slots, "slot")}.`],
  slots_given_up: (e, asked) => ["plain", `${asked} handed ${count(e.slots, "slot")} over.`],
  rebalancing: (e, asked) => [
    "busy",
    `${asked} has ${count(e.to_fill, "slot")} to fill and ${WHOLE.format(e.to_hand_over)} to hand over.`,
  ],
  caught_up: (_, asked) => ["good", `${asked} caught up with its slots.`],
  membership_blocked: (e) => ["warn", `Membership changes began to wait for ${names(e.nodes)}.`],
  membership_unblocked: () => ["good", "Membership changes were possible again."],
  slots_suspended: (e) => [
    "bad",
    `Quorums were suspended in ${count(e.slots, "slot")}, waiting for ${names(e.missing)}.`,
  ],
  slots_resumed: (e) => ["good", `Quorums were resumed in ${count(e.slots, "slot")}.`],
  slots_lost: (e) => [
    "bad",
    `${count(e.slots, "slot")} may have lost acknowledged writes with ${names(e.nodes) || "former owners"}.`,
  ],
  locks_recovered: (e) =>
    e.is_complete
      ? ["good", "The lock group recovered, and lost nothing."]
      : ["bad", "The lock group lost its locks, and strong keys may be older."],
  failover: (e) => ["warn", `Other owners stood in for ${e.node} in ${count(e.slots, "slot")}.`],
  replication_caught_up: (e) => ["good", `${e.node} received the writes that it missed.`],
  eviction_began: (e, asked) => [
    "plain",
    `${asked} reached its limit of ${bytes(e.max_bytes)} and began to evict keys (${e.policy}).`,
  ],
  flushed: (e) => ["warn", `All keys were deleted${e.node ? ` by a client of ${e.node}` : ""}.`],
  tombstones_forced_out: (e) => [
    "warn",
    `Tombstones are removed without waiting for ${names(e.waiting_for) || "some members"}, starting with ${count(e.records, "record")}.`,
  ],
  clock_fault: (e) => [
    "bad",
    `The clock of ${e.node} was ${duration(Math.abs(e.off_ms) / 1000)} ${e.off_ms < 0 ? "behind" : "ahead"}: it refused writes.`,
  ],
  clock_right: (e) => ["good", `The clock of ${e.node} was correct again.`],
  snapshot_taken: (e) => ["plain", `Snapshot ${e.number} was taken, with ${count(e.keys, "key")}.`],
  snapshot_loaded: (e) => ["plain", `Snapshot ${e.number} was loaded, with ${count(e.keys, "key")}.`],
  snapshot_failed: (e) => ["bad", sentence(`A snapshot failed: ${e.reason}`)],
  source_failing: (e) => [
    "warn",
    sentence(`The source of ${e.namespace} failed, with ${count(e.queued, "write")} waiting: ${e.reason}`),
  ],
  source_rejected: (e) => [
    "bad",
    sentence(`The source of ${e.namespace} refused ${e.key}, and the write was dropped: ${e.reason}`),
  ],
  conflict: (e) => ["plain", `One of two concurrent writes in ${e.namespace} was lost.`],
  lagged: (e) => ["plain", `${count(e.missed, "event")} went unrecorded.`],
};

/**
 * A kind that has no sentence yet still tells all that it has.
 * @param {Happening} event @returns {[Tone, string]}
 */
function otherEvent(event) {
  const kind = event.event.replaceAll("_", " ").replace(/^./, (letter) => letter.toUpperCase());
  const fields = Object.entries(event)
    .filter(([name]) => name !== "event" && name !== "at_ms")
    .map(
      ([name, value]) =>
        `${name.replaceAll("_", " ")} ${typeof value === "string" ? value : JSON.stringify(value)}`,
    );
  return ["plain", sentence(fields.length ? `${kind}: ${fields.join(", ")}` : kind)];
}

/** @param {Overview} overview */
function showEvents({ events, node, at_ms }) {
  let day = DAY.format(at_ms);
  const items = (page.allEvents ? events : events.slice(0, EVENTS_SHOWN)).flatMap((event) => {
    const [tone, words] = (SENTENCES[event.event] ?? otherEvent)(event, node);
    const time = html("time", { datetime: new Date(event.at_ms).toISOString() }, CLOCK.format(event.at_ms));
    const item = html(
      "li",
      { "data-key": `${event.at_ms} ${words}` },
      time,
      icon(tone),
      html("span", {}, words),
    );
    if (day === DAY.format(event.at_ms)) return [item];
    day = DAY.format(event.at_ms);
    return [html("li", { class: "day", "data-key": day }, day), item];
  });
  show("events", ...items);
  show("events-note", events.length ? `latest: ${age(at_ms - events[0].at_ms)} ago` : "none yet");
  showMore(
    "all-events",
    events.length > EVENTS_SHOWN,
    page.allEvents,
    `Show ${events.length - EVENTS_SHOWN} older`,
  );
}

/** @param {Overview} overview */
function showConflicts({ conflicts }) {
  const rows = Object.entries(conflicts)
    .filter(([, n]) => n > 0)
    .sort(([, a], [, b]) => b - a)
    .map(([name, n]) =>
      html(
        "tr",
        { "data-key": name },
        html("th", { scope: "row" }, name),
        html("td", { class: "number" }, WHOLE.format(n)),
      ),
    );
  show("conflicts-note", rows.length ? "summed over nodes, since each started" : "none");
  const hint =
    "When two nodes write a key at once, one write loses; several nodes may count it. To see the keys, run `rumour conflicts --follow`";
  const head = html(
    "tr",
    {},
    html("th", { scope: "col" }, "Namespace"),
    html("th", { scope: "col", class: "number" }, "Count"),
  );
  show(
    "conflicts",
    rows.length > 0 && html("table", {}, html("thead", {}, head), html("tbody", {}, ...rows)),
    rows.length > 0 && html("p", {}, ...prose(hint)),
  );
}

/** @param {Overview} overview */
function showLocks({ locks, node }) {
  byId("lock-group").hidden = !locks?.voters.length;
  if (!locks) return show("locks");
  const { leader, table, usage } = locks;
  const strongMs = Math.max(0, ...Object.values(locks.quarantined ?? {}));
  // Locks of Redis clients are strong keys, so these figures stay zero in a cluster that only they use.
  const hasRustLocks = !!table && table.holders + table.waiters > 0;
  const hasUsage = usage.acquired + usage.contended > 0;
  /** @type {[string, string | false | null][]} */
  const facts = [
    ["Voters", names(locks.voters.toSorted())],
    ["Unreachable", locks.unreachable.length > 0 && names(locks.unreachable.toSorted())],
    ["Quarantine of Rust locks", locks.quarantine_ms > 0 && `${age(locks.quarantine_ms)} left`],
    ["Quarantine of strong keys", strongMs > 0 && `${age(strongMs)} left`],
    ["Strong keys and registers", table && WHOLE.format(table.keys)],
    ["Holders of Rust locks", hasRustLocks && WHOLE.format(table.holders)],
    ["Waiters", hasRustLocks && WHOLE.format(table.waiters)],
    [`Granted to ${node}`, hasUsage && WHOLE.format(usage.acquired)],
    ["Found taken", hasUsage && WHOLE.format(usage.contended)],
    ["Mean wait", usage.acquired > 0 && duration(usage.waited_us / usage.acquired / 1e6)],
    ["Leases lost", hasUsage && WHOLE.format(usage.lost)],
  ];
  const rows = facts
    .filter(([, value]) => value)
    .map(([name, value]) => html("div", { "data-key": name }, html("dt", {}, name), html("dd", {}, value)));
  const leaderless = [icon("bad"), " ", html("b", {}, `no leader for ${age(locks.leaderless_ms)}`)];
  show("locks-note", ...(locks.leaderless_ms > 0 ? leaderless : [leader && `${leader} leads`]));
  show(
    "locks",
    html("dl", {}, ...rows),
    hasRustLocks && html("p", {}, ...prose("To see holders and waiters, run `rumour locks`")),
  );
}

// ---- Do the copies of a key agree?

/** @type {Record<Inspection["agreement"], [Tone, string]>} */
const AGREEMENT = {
  agree: ["good", "The owners agree."],
  differ: ["warn", "The owners differ."],
  unknown: ["unknown", "Not every owner could be compared."],
};
const COPY_COLUMNS = ["Owner", "Type", "Size", "Expires", "Written", "Writer", "Version", "Vector clock"];

const lookUpForm = () => /** @type {HTMLFormElement} */ (byId("look-up"));
/** @param {number} ms An expiry can lie beyond the range of dates. */
const timestamp = (ms) => new Date(ms).toJSON() ?? `${ms} ms`;

/** @param {Copy} copy */
function copyCells({ entry, may_be_evicted }) {
  if (!entry) return [may_be_evicted ? "absent or evicted" : "absent"];
  return [
    entry.type,
    bytes(entry.bytes),
    entry.expires_at_ms === null ? "never" : timestamp(entry.expires_at_ms),
    timestamp(entry.written_at_ms),
    entry.writer,
    entry.version.slice(0, 8),
    entry.clock.map((dot) => dot.join(":")).join(" "),
  ];
}

/** @param {string} owner @param {string[]} texts */
function copyRow(owner, texts) {
  const colspan = COPY_COLUMNS.length - texts.length;
  const cells = texts.map((text) => html("td", { colspan }, text));
  return html("tr", {}, html("th", { scope: "row" }, owner), ...cells);
}

/** @param {Inspection} inspection */
function comparison({ key, slot, agreement, copies, unchecked }) {
  const [tone, conclusion] = AGREEMENT[agreement];
  const head = html("tr", {}, ...COPY_COLUMNS.map((name) => html("th", { scope: "col" }, name)));
  const rows = [
    ...Object.entries(copies).map(([owner, copy]) => copyRow(owner, copyCells(copy))),
    ...Object.entries(unchecked).map(([owner, reason]) => copyRow(owner, [reason])),
  ];
  const table = html("table", { class: "members" }, html("thead", {}, head), html("tbody", {}, ...rows));
  return [
    html("p", {}, icon(tone), ` ${conclusion} `, html("code", {}, key), ` is in slot ${slot}.`),
    html("div", { class: "scrolls", tabindex: 0, role: "group", "aria-label": "Owners" }, table),
  ];
}

/** @param {FormData} form */
async function inspect(form) {
  const query = new URLSearchParams([...form].map(([name, value]) => [name, String(value)]));
  const response = await get(`inspect?${query}`, AbortSignal.timeout(POLL_LIMIT_MS));
  if (response.ok) return comparison(await response.json());
  if (response.status === 401) {
    clearTimeout(page.timer);
    lock("A look-up needs a token.");
  }
  const reason = (await response.text()).trim().slice(0, 300) || `HTTP ${response.status}`;
  return [html("p", {}, "The look-up failed: ", ...prose(sentence(reason)))];
}

/** @param {SubmitEvent} event */
async function lookUp(event) {
  event.preventDefault();
  page.lookUp += 1;
  const number = page.lookUp;
  show("inspection", html("p", {}, soft("Asking the owners…")));
  const failure = [html("p", {}, "The node did not answer. Try again.")];
  const result = await inspect(new FormData(lookUpForm())).catch(() => failure);
  if (number === page.lookUp) show("inspection", ...result);
}

// ---- The whole page

function showSilence() {
  const { failure, overview, answeredAtMs } = page;
  byId("silence").hidden = !failure;
  document.body.classList.toggle("stale", failure !== null);
  show("silence-what", failure?.what ?? null);
  show("silence-why", failure?.why ?? null);
  show("silence-age", failure && overview && `The data shown is ${age(Date.now() - answeredAtMs)} old.`);
}

function render() {
  const { overview, locked, failure } = page;
  showSilence();
  byId("waiting").hidden = overview !== null || locked || failure !== null;
  byId("sign-in").hidden = !locked;
  byId("sign-out").hidden = locked || !page.token;
  byId("overview").hidden = !overview;
  show("updated", overview && `updated ${CLOCK.format(page.answeredAtMs)}`);
  if (!overview) {
    // Signing out leaves nothing of the cluster behind.
    for (const id of ["where", "judgement", "warnings", "members", "events", "locks", "conflicts"]) show(id);
    document.title = `${failure ? "? No answer · " : locked ? "Sign in · " : ""}rumour`;
    return;
  }
  show(
    "where",
    "cluster ",
    html("b", {}, overview.cluster),
    " as ",
    html("b", {}, overview.node),
    " sees it",
  );
  showVerdict(overview);
  showMembers(overview);
  showSlots(overview.slots);
  showCharts(overview);
  showEvents(overview);
  showLocks(overview);
  showConflicts(overview);
}

/** @param {string} token */
function keepToken(token) {
  page.token = token;
  try {
    if (token) sessionStorage.setItem(TOKEN_KEY, token);
    else sessionStorage.removeItem(TOKEN_KEY);
  } catch {
    // Where storage is forbidden the token lasts until the page is loaded again.
  }
}

/** @param {string} refusal */
function lock(refusal) {
  keepToken("");
  page.locked = true;
  page.overview = null;
  page.failure = null;
  page.lookUp += 1;
  lookUpForm().reset();
  show("inspection");
  show("refusal", refusal);
  render();
  byId("token").focus();
}

/** @param {string} what @param {string} why */
function fail(what, why) {
  const next = "This page keeps retrying. The cluster may be healthy: open the page of another node.";
  page.failure = { what: `${page.overview?.node ?? "The node"} ${what}.`, why: `${sentence(why)} ${next}` };
}

/** @param {Response} response @param {string} body */
function receive(response, body) {
  if (response.status === 401) {
    lock(page.token ? "The node does not accept this token." : "");
  } else if (response.ok) {
    const before = { overview: page.overview, answeredAtMs: page.answeredAtMs };
    try {
      Object.assign(page, {
        overview: JSON.parse(body),
        answeredAtMs: Date.now(),
        failure: null,
        locked: false,
      });
      render();
    } catch (error) {
      Object.assign(page, before);
      fail("sent a response that this page cannot read", `Reload the page (${String(error)})`);
    }
  } else {
    // The node says why in plain text; a proxy sends a page of its own.
    const reason = response.headers.get("content-type")?.startsWith("text/plain")
      ? body.trim().slice(0, 300)
      : "";
    fail("returned an error", `HTTP ${response.status}${reason && `: ${reason}`}`);
  }
}

/** @param {string} path @param {AbortSignal} signal */
function get(path, signal) {
  /** @type {Record<string, string>} */
  const headers = page.token ? { Authorization: `Bearer ${page.token}` } : {};
  return fetch(`api/v1/${path}`, { headers, signal, cache: "no-store" });
}

/** The next poll is set only when this one has ended, so that no two overlap. */
async function poll() {
  if (page.polling) return;
  page.polling = true;
  clearTimeout(page.timer);
  const { token } = page;
  const signal = AbortSignal.timeout(POLL_LIMIT_MS);
  try {
    const response = await get("overview", signal);
    const body = await response.text();
    // Whoever signed in or out meanwhile asked something else.
    if (token === page.token) receive(response, body);
  } catch {
    const why = signal.aborted ? `No response within ${age(POLL_LIMIT_MS)}` : "The connection failed";
    if (token === page.token) fail("does not answer", why);
  }
  page.polling = false;
  // Asking on without a token would only fill the node's count of refusals.
  if (!page.locked || page.token) page.timer = setTimeout(poll, POLL_MS);
  if (page.failure) render();
}

/** @param {SubmitEvent} event */
function signIn(event) {
  event.preventDefault();
  const input = /** @type {HTMLInputElement} */ (byId("token"));
  const token = input.value.trim();
  input.value = "";
  // `fetch` throws at what no header can hold, which would look like a dead node.
  if (!/^[ -~]+$/.test(token)) return lock("A token contains only printable ASCII characters.");
  show("refusal");
  keepToken(token);
  void poll();
}

/** @param {PointerEvent} event */
function point(event) {
  const plot =
    event.type !== "pointerleave" && event.target instanceof Element && event.target.closest(".plot");
  const box = plot ? plot.getBoundingClientRect() : null;
  page.pointer = box && Math.min(1, Math.max(0, (event.clientX - box.left) / box.width));
  if (page.overview) showCharts(page.overview);
}

function start() {
  try {
    page.token = sessionStorage.getItem(TOKEN_KEY) ?? "";
  } catch {
    // Storage is forbidden: the form asks again.
  }
  byId("sign-in").addEventListener("submit", signIn);
  lookUpForm().addEventListener("submit", (event) => void lookUp(event));
  byId("sign-out").addEventListener("click", () => lock(""));
  byId("all-members").addEventListener("click", () => {
    page.allMembers = !page.allMembers;
    render();
  });
  byId("all-events").addEventListener("click", () => {
    page.allEvents = !page.allEvents;
    render();
  });
  for (const type of /** @type {const} */ (["pointerdown", "pointermove", "pointerleave"])) {
    byId("charts").addEventListener(type, point);
  }
  // Browsers slow the timers of hidden tabs down to one a minute.
  document.addEventListener("visibilitychange", () => {
    if (!document.hidden && !page.locked) void poll();
  });
  setInterval(showSilence, 1000);
  void poll();
}

start();
