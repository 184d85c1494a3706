"use strict";
// Polls `/cluster` about once a second and renders it. All values are inserted as text, never as HTML.

const POLL_MS = 1000;
const ANSWER_MS_MAX = 4000;
const MINUTE_MS = 60_000;
const EVENTS_SHOWN = 12;
const TOOLTIP_MARGIN_PX = 8;

const at = (id) => document.getElementById(id);
const copyOf = (id) => at(id).content.firstElementChild.cloneNode(true);

// Updates an element only if its text changed, to preserve the user's selection.
function write(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Makes `parent` contain one element for each item.
function fill(parent, items, create, update) {
  while (parent.children.length > items.length) parent.lastElementChild.remove();
  items.forEach((item, index) => {
    const element = parent.children[index] ?? parent.appendChild(create());
    update(element, item, index);
  });
}

// Sets the element's text, rendering anything in backticks as code.
function writeWithCommands(element, text) {
  if (element.textContent === text.replaceAll("`", "")) return;
  element.replaceChildren(...text.split("`").map((part, index) => {
    if (index % 2 === 0) return document.createTextNode(part);
    const code = document.createElement("code");
    code.textContent = part;
    return code;
  }));
}

// The tooltip text for each term, as provided by `/cluster`.
let meanings = new Map();

// Sets the element's text, and marks the terms that have a tooltip. Elements are reused, so that a
// tooltip stays open while the numbers next to it change.
function writeWithTerms(element, text) {
  const term = new RegExp(`(?<![\\w-])(${[...meanings.keys()].join("|")})(?![\\w-])`, "i");
  fill(element, text.split(term), () => document.createElement("span"), (span, part, index) => {
    write(span, part);
    if (index % 2 === 0) return;
    span.className = "term";
    span.tabIndex = 0;
    span.setAttribute("aria-describedby", "tooltip");
  });
}

// Shows the tooltip of `element` below it, inside the window. Hides it if `element` is not a term.
function showTooltip(element) {
  const tooltip = at("tooltip");
  tooltip.hidden = !element?.matches?.(".term");
  if (tooltip.hidden) return;
  write(tooltip, meanings.get(element.textContent.toLowerCase()));
  const { left, bottom } = element.getBoundingClientRect();
  const leftMax = document.documentElement.clientWidth - tooltip.offsetWidth - TOOLTIP_MARGIN_PX;
  tooltip.style.left = `${scrollX + Math.min(left, leftMax)}px`;
  tooltip.style.top = `${scrollY + bottom}px`;
}
// Tooltips open on hover, and on focus for touch and keyboard users.
for (const type of ["mouseover", "focusin"]) addEventListener(type, (event) => showTooltip(event.target));
addEventListener("focusout", () => showTooltip(null));
addEventListener("keydown", (event) => {
  if (event.key === "Escape") showTooltip(null);
});

function ago(ms) {
  const seconds = Math.round(ms / 1000);
  if (seconds < 60) return `${seconds} s ago`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min ago` : `${Math.round(seconds / 3600)} h ago`;
}

const clock = (ms) => new Date(ms).toLocaleTimeString([], { hour12: false });
const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
const listItem = () => document.createElement("li");

function showVerdict(verdict, word, meaning) {
  at("verdict").dataset.verdict = verdict;
  write(at("word"), capital(word));
  writeWithCommands(at("meaning"), capital(meaning));
}

function showNode(element, node) {
  const unlike = node.figures.filter((stat) => stat.others)
    .map((stat) => `${stat.name} ${stat.text}, others at most ${stat.others}`);
  if (node.other_version) unlike.push(`version ${node.other_version}`);
  const texts = {
    name: node.name,
    host: node.host,
    reason: node.reason ?? "",
    unlike: unlike.length ? `Differs from the other nodes: ${unlike.join("; ")}` : "",
  };
  for (const [name, text] of Object.entries(texts)) write(element.querySelector(`.${name}`), text);
  writeWithTerms(element.querySelector(".state"), node.state_text);
  element.dataset.state = node.state;
  element.classList.toggle("is-marked", Boolean(texts.reason || texts.unlike));
  fill(element.querySelector("dl"), node.figures, () => copyOf("stat"), (row, stat) => {
    row.classList.toggle("is-marked", Boolean(stat.others));
    writeWithTerms(row.querySelector("dt"), stat.name);
    write(row.querySelector("dd"), stat.text);
  });
}

function showProblem(element, problem) {
  element.classList.toggle("is-warning", problem.is_warning);
  writeWithCommands(element.querySelector(".cause"), problem.cause);
  writeWithCommands(element.querySelector(".advice"), problem.advice ?? "");
}

function showService(element, service) {
  element.dataset.state = service.state;
  write(element.querySelector(".name"), service.name);
  write(element.querySelector(".host"), `${service.role} on ${service.host}`);
  write(element.querySelector(".state"), service.state_text);
  writeWithCommands(element.querySelector(".detail"), service.detail);
}

// Lists the firing alerts with links to the runbook, or says why this node does not know them.
function showAlerts({ alerts, services }) {
  const element = at("alerts");
  element.classList.toggle("is-firing", alerts?.length > 0);
  if (alerts?.length > 0) {
    if (element.textContent === `Firing: ${alerts.join(" ")}`) return;
    const links = alerts.flatMap((name) => {
      const link = document.createElement("a");
      link.href = `/runbook#${encodeURIComponent(name)}`;
      link.textContent = name;
      return [" ", link];
    });
    element.replaceChildren("Firing:", ...links);
  } else if (alerts) {
    write(element, "No critical alert is firing.");
  } else if (services.some(({ role }) => role === "monitor")) {
    write(element, "Alerts are unknown, because this node cannot read the monitor.");
  } else if (services.length > 0) {
    write(element, "Alerts are unknown, because the inventory has no monitor.");
  } else {
    write(element, "This node knows of no gateway and no monitor, so the verdict covers only the nodes.");
  }
}

// Returns one timeline section per leadership: the leader's name, and the start and end times.
function leaderships(overview) {
  const isLed = overview.nodes.some((node) => node.state === "leader");
  const changes = overview.events.filter(({ kind }) => kind === "leads" || kind === "no-leader");
  const sections = changes.map((event, index) => {
    const end = changes.slice(0, index).findLast((later) => later.ago_ms < event.ago_ms);
    return { ...event, from: event.ago_ms, to: end?.ago_ms ?? 0 };
  }).filter(({ kind }) => kind === "leads");
  if (isLed && sections.length > 0) sections[0].to = 0;
  return sections;
}

// The time span of the timeline and the graphs: an hour, or less if the cluster started recently.
function lineMinutes({ events, graphs, graph_step_ms }) {
  const recordedMs = (graphs[0].values.length - 1) * graph_step_ms;
  const oldest = Math.max(recordedMs, ...events.map((event) => event.ago_ms)) / MINUTE_MS;
  return [4, 20].find((minutes) => oldest < minutes) ?? 60;
}

const grouped = (number) => number.toLocaleString("en-US").replaceAll(",", " ");

// Draws each value as a step, from the right. An unknown value leaves a gap.
function showGraph(element, graph, minutes, stepMs) {
  const count = minutes * MINUTE_MS / stepMs;
  const values = graph.values.slice(0, count);
  const known = values.filter((value) => value !== null);
  const low = graph.begins_at_zero || known.length === 0 ? 0 : Math.min(...known);
  const high = Math.max(low + 1, ...known);
  const x = (index) => (100 - 100 * index / count).toFixed(2);
  const steps = values.map((value, index) => {
    if (value === null) return "";
    const y = (100 * (high - value) / (high - low)).toFixed(2);
    const continues = index > 0 && values[index - 1] !== null;
    return `${continues ? "V" : `M${x(index)} `}${y}H${x(index + 1)}`;
  });
  element.querySelector("path").setAttribute("d", steps.join(""));
  element.querySelector("svg").setAttribute("aria-label", `${graph.name} over the last ${minutes} minutes`);
  writeWithTerms(element.querySelector(".name"), capital(graph.name));
  const texts = { now: graph.text, high: grouped(high), low: grouped(low) };
  for (const [name, text] of Object.entries(texts)) write(element.querySelector(`.${name}`), text);
  const ticks = [1, 0.5, 0].map((part) => clock(answered - part * minutes * MINUTE_MS).slice(0, -3));
  fill(element.querySelector(".ticks"), ticks, () => document.createElement("span"), write);
  element.drawn = { values, count, stepMs };
  showCursor(element, element.cursor);
}

// Shows the time and the value of the step with this index, or nothing if it is undefined.
function showCursor(element, index) {
  const { values, count, stepMs } = element.drawn;
  const step = element.cursor = index === undefined ? index : Math.max(0, Math.min(index, count - 1));
  const value = values[step] === null ? "no leader" : values[step] === undefined ? "no data" : grouped(values[step]);
  const text = step === undefined ? "" : `${clock(answered - step * stepMs)}: ${value}`;
  write(element.querySelector("output"), text);
  element.querySelector("svg").setAttribute("aria-valuetext", text);
  const line = element.querySelector("line");
  line.setAttribute("visibility", step === undefined ? "hidden" : "visible");
  line.setAttribute("transform", `translate(${100 - 100 * ((step ?? 0) + 0.5) / count})`);
}

// Creates a graph whose cursor follows the mouse, a finger and the arrow keys.
function createGraph() {
  const element = copyOf("graph");
  const svg = element.querySelector("svg");
  svg.onpointermove = svg.onpointerdown = ({ clientX }) => {
    const { right, width } = svg.getBoundingClientRect();
    showCursor(element, Math.floor(element.drawn.count * (right - clientX) / width));
  };
  svg.onkeydown = (event) => {
    const move = { ArrowLeft: 1, ArrowRight: -1, PageUp: 12, PageDown: -12 }[event.key];
    if (!move) return;
    event.preventDefault();
    showCursor(element, (element.cursor ?? -move) + move);
  };
  // After a tap, the value stays until the graph loses the focus.
  svg.onblur = svg.onpointerleave = ({ pointerType }) => pointerType === "touch" || showCursor(element);
  return element;
}

function showLine(overview) {
  const colour = (name) => `c${overview.nodes.findIndex((node) => node.name === name) % 9}`;
  const minutes = lineMinutes(overview);
  const lineMs = minutes * MINUTE_MS;
  const percent = (ms) => 100 * (1 - Math.min(ms / lineMs, 1));
  const create = () => document.createElement("span");
  const leaders = leaderships(overview).filter((section) => section.to < lineMs);
  fill(at("leaders"), leaders, create, (band, section) => {
    band.className = colour(section.node);
    // Keep a recently elected leader's band wide enough to see.
    const left = `${percent(section.from)}%`;
    band.style.left = section.to === 0 ? `min(${left}, 100% - 2.75rem)` : left;
    band.style.right = `${100 - percent(section.to)}%`;
    write(band, section.node);
  });
  const recent = overview.events.filter((event) => event.ago_ms <= lineMs);
  fill(at("marks"), recent, create, (mark, event) => {
    mark.className = event.kind;
    mark.title = event.text;
    mark.style.left = `${percent(event.ago_ms)}%`;
  });
  const scale = [`${minutes} min ago`, ...[3, 2, 1].map((part) => minutes * part / 4), "now"];
  fill(at("scale"), scale, create, (label, text) => write(label, String(text)));
  overview.nodes.forEach((node, index) => {
    at("nodes").children[index].querySelector(".dot").className = `dot ${colour(node.name)}`;
  });
  const button = at("all-events");
  const shown = button.ariaExpanded === "true" ? recent : recent.slice(0, EVENTS_SHOWN);
  button.hidden = recent.length <= EVENTS_SHOWN;
  write(button, shown.length < recent.length ? `Show all ${recent.length} events` : "Show fewer events");
  fill(at("events"), shown, () => copyOf("event"), (item, event) => {
    item.className = event.kind;
    write(item.querySelector("time"), clock(event.time_ms));
    writeWithTerms(item.querySelector(".text"), event.text);
    write(item.querySelector(".ago"), ago(event.ago_ms));
  });
}

at("all-events").addEventListener("click", ({ target }) => {
  target.ariaExpanded = String(target.ariaExpanded !== "true");
  showLine(latest);
});

// The last response.
let latest = null;

function show(overview) {
  latest = overview;
  meanings = new Map(overview.terms.map(({ word, meaning }) => [word, meaning]));
  const word = overview.blind_spot ? `nodes healthy, ${overview.blind_spot}` : overview.verdict;
  document.title = `${word} – ${overview.cluster}`;
  write(at("cluster"), `${overview.cluster}, seen from ${overview.seen_from}`);
  showVerdict(overview.blind_spot ? "partial" : overview.verdict, word, overview.meaning);
  fill(at("facts"), overview.facts, listItem, writeWithTerms);
  at("next").hidden = overview.problems.length === 0;
  fill(at("problems"), overview.problems, () => copyOf("problem"), showProblem);
  fill(at("services"), overview.services, () => copyOf("service"), showService);
  showAlerts(overview);
  fill(at("nodes"), overview.nodes, () => copyOf("node"), showNode);
  fill(at("graphs"), overview.graphs, createGraph, (element, graph) => {
    showGraph(element, graph, lineMinutes(overview), overview.graph_step_ms);
  });
  showLine(overview);
  at("picture").hidden = false;
}

// The time of the last successful response.
let answered = null;

function showSilence(reason) {
  document.body.classList.toggle("is-old", answered !== null);
  if (answered === null) return write(at("live"), reason);
  write(at("live"), `${reason} since ${clock(answered)}`);
  showVerdict("unknown", "no response", `the cluster's state is unknown. What follows is from ${clock(answered)}.`);
  at("facts").replaceChildren();
  if (at("others").hidden) {
    const others = latest.nodes.filter(({ name, http }) => name !== latest.seen_from && http);
    const links = others.flatMap(({ name, http }) => {
      const link = Object.assign(document.createElement("a"), { href: `http://${http}/`, textContent: name });
      return [link, ", "];
    });
    const command = Object.assign(document.createElement("code"), { textContent: "paxosctl status" });
    at("others").replaceChildren(...links.length ? ["Open the page of ", ...links, "or run "] : ["Run "], command, ".");
    at("others").hidden = false;
  }
  document.title = `no response – ${at("cluster").textContent}`;
}

function showRefusal(text) {
  showVerdict("refused", "no access", text);
  write(at("live"), "");
  const { hostname, port } = location;
  write(at("tunnel"), `ssh -N -L 17381:localhost:${port || 80} USER@${hostname.replace(/[[\]]/g, "")}`);
  at("tunnelled").href = "http://localhost:17381/";
  write(at("tunnelled"), "http://localhost:17381/");
  at("access").hidden = false;
  at("picture").hidden = true;
}

// Returns the time until the next request.
async function poll() {
  let answer, text;
  try {
    answer = await fetch("/cluster", { signal: AbortSignal.timeout(ANSWER_MS_MAX) });
    text = await answer.text();
  } catch {
    showSilence("No response from this node");
    return POLL_MS;
  }
  if (answer.status === 403) {
    showRefusal(text);
    return 10 * POLL_MS;
  }
  at("access").hidden = true;
  if (!answer.ok) {
    showSilence(`This node is ${text.trim()}`);
    return POLL_MS / 4;
  }
  answered = Date.now();
  document.body.classList.remove("is-old");
  at("others").hidden = true;
  show(JSON.parse(text));
  write(at("live"), "live");
  return POLL_MS;
}

// Polls only while the page is visible.
async function run() {
  for (;;) {
    if (document.hidden) {
      await new Promise((seen) => document.addEventListener("visibilitychange", seen, { once: true }));
    }
    const pause = await poll();
    await new Promise((over) => setTimeout(over, pause));
  }
}
run();
