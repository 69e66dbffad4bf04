// The ring as a picture and as a table.

import { bar, html, show, svg } from "./dom.js";
import { bytes, count, duration, percent, quantity } from "./units.js";

/** @typedef {RingNode & {label: string, tone: string, zoneClass: string}} Shown */

const ZONE_COLOURS = 6;
const PROXIES_LISTED_MAX = 10;
const NODE_RADIUS = 96;
const ZONE_RADIUS = 120;
/** The average width of a letter in the picture. */
const LETTER = 7.5;

/** @param {Status} status */
export function showRing({ ring, keys }) {
  const { compare } = new Intl.Collator("en", { numeric: true });
  const sorted = [...ring.nodes].sort((a, b) => compare(a.zone, b.zone) || compare(a.id, b.id));
  const zones = [...new Set(sorted.map((node) => node.zone).filter(Boolean))];
  const nodes = sorted.map((node) => ({
    ...node,
    ...state(node, ring),
    zoneClass: node.zone ? `zone-${zones.indexOf(node.zone) % ZONE_COLOURS}` : "",
  }));
  const copies = ring.n === 1 ? "1 copy" : `${ring.n} copies`;
  show("parameters", `${copies} of each key, reads need ${ring.r}, writes need ${ring.w}, ${ring.partitions} partitions`);
  show("picture", picture(nodes, zones, keys));
  const head = ["Node", "State", "Share", "Keys", "Hints", "Memory"].map((title) => html("th", "", title));
  const proxies = nodes.filter((node) => node.role === "proxy" && node.tone !== "problem" && node.id !== ring.self);
  const summed = new Set(proxies.length > PROXIES_LISTED_MAX ? proxies : []);
  const rows = nodes.filter((node) => !summed.has(node)).map((node) => row(node, node.id === ring.self));
  if (summed.size > 0) rows.push(row(together(proxies), false));
  show("nodes", html("thead", "", html("tr", "", ...head)), html("tbody", "", ...rows));
}

/** Many proxies as one row. @param {Shown[]} proxies @returns {Shown} */
function together(proxies) {
  const sum = proxies.reduce((all, node) => ({ ...all, memory: all.memory + node.memory }));
  return { ...sum, id: `${proxies.length} proxies`, label: "up", tone: "ok", zone: "", quic: "", uptime_s: null, max_memory: null };
}

/** @param {RingNode} node @param {Ring} ring */
function state(node, { change }) {
  if (node.state === "down" || node.state === "stopped") return { label: node.state, tone: "problem" };
  if (node.state === "draining") return { label: node.state, tone: "warning" };
  if (node.leaves) return { label: "leaving", tone: "moving" };
  if (change?.nodes.includes(node.id) && ["join", "replace"].includes(change.kind)) {
    return { label: "joining", tone: "moving" };
  }
  return { label: node.state, tone: node.state === "up" ? "ok" : "warning" };
}

/** @param {Shown[]} nodes @param {string[]} zones @param {number} keys */
function picture(nodes, zones, keys) {
  const up = nodes.filter((node) => node.state === "up" || node.state === "syncing").length;
  const image = svg(
    "svg",
    { viewBox: "-144 -144 288 288", role: "img", "aria-label": "Each node's share of the data, by zone" },
    svg("text", { class: "total", y: -16 }, `${up} of ${nodes.length}`),
    svg("text", { y: 12 }, "nodes up"),
    svg("text", { y: 30 }, quantity(keys, "key")),
  );
  const members = nodes.filter((node) => node.role !== "proxy");
  // A node that has no data yet must be visible too.
  const sizes = members.map((node) => node.share || 0.4 / members.length);
  const total = sizes.reduce((sum, size) => sum + size, 0);
  const edges = [0];
  members.forEach((node, at) => {
    edges.push(edges[at] + sizes[at] / total);
    const share = percent(node.share);
    const labels = [`${node.id} · ${node.tone === "ok" ? share : node.label}`, node.id, share];
    const shape = arc(`node-${at}`, NODE_RADIUS, edges[at], edges[at + 1], labels);
    image.append(svg("g", { class: `node ${node.tone}` }, svg("title", {}, `${node.id}: ${node.label}, ${share}`), ...shape));
  });
  const places = members.map((node) => node.zone);
  for (const zone of zones.filter((name) => places.includes(name))) {
    const first = places.indexOf(zone);
    const shape = arc(`zone-${first}`, ZONE_RADIUS, edges[first], edges[places.lastIndexOf(zone) + 1], [zone], 13);
    image.append(svg("g", { class: `band ${members[first].zoneClass}` }, svg("title", {}, `zone ${zone}`), ...shape));
  }
  return image;
}

/**
 * An arc with the first of the labels that fits. `from` and `to` are in turns, clockwise from the top.
 * @param {string} id @param {number} radius @param {number} from @param {number} to @param {string[]} labels
 * @param {number} lift How far outside the arc the label is.
 */
function arc(id, radius, from, to, labels, lift = 0) {
  const [middle, gap] = [(from + to) / 2, Math.min(0.003, (to - from) / 8)];
  // Text in the lower half runs the other way, so that it is upright.
  const isLow = middle > 0.25 && middle < 0.75;
  const turns = isLow ? [to - gap, middle, from + gap] : [from + gap, middle, to - gap];
  const angles = turns.map((turn) => 2 * Math.PI * turn);
  const points = angles.map((angle) => [radius * Math.sin(angle), -radius * Math.cos(angle)]);
  const d = `M${points.join(`A${radius} ${radius} 0 0 ${isLow ? 0 : 1} `)}`;
  const label = labels.find((text) => (text.length + 1) * LETTER < 2 * Math.PI * radius * (to - from)) ?? "";
  const text = svg("textPath", { href: `#${id}`, startOffset: "50%" }, label);
  return [svg("path", { id, d }), svg("text", { dy: isLow ? lift : -lift }, text)];
}

/** @param {Shown} node @param {boolean} isOwn */
function row(node, isOwn) {
  const zone = node.zone && html("span", `legend ${node.zoneClass}`, node.zone);
  const name = html("td", "", html("b", "", node.id), isOwn ? html("span", "own", "this node") : "");
  name.append(html("small", "", zone, zone && " · ", node.quic));
  const since = node.down_s ?? node.uptime_s;
  const time = since === null ? "" : `${node.down_s === null ? "uptime" : "for"} ${duration(since)}`;
  const limit = node.max_memory;
  const memory = limit ? [`${bytes(node.memory)} of ${bytes(limit)}`, bar(node.memory, limit, "memory")] : [bytes(node.memory)];
  return html(
    "tr",
    node.tone === "problem" ? "absent" : "",
    name,
    html("td", "", html("span", `pill ${node.tone}`, node.label), html("small", "", time)),
    cell("Share", node.role === "proxy" ? "proxy" : percent(node.share)),
    cell("Keys", count(node.keys)),
    cell("Hints", count(node.hints_held)),
    cell("Memory", ...memory),
  );
}

/** A narrow screen shows the label in place of the table's head. @param {string} label @param {...(Node | string)} content */
function cell(label, ...content) {
  const element = html("td", "", ...content);
  element.dataset.label = label;
  return element;
}
