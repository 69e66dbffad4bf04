// Fetches the status of the node while the page is visible, and shows it.

import { showCharts } from "./charts.js";
import { bar, byId, html, show } from "./dom.js";
import { showRing } from "./ring.js";
import { bytes, count, duration, percent, quantity } from "./units.js";

const INTERVAL_MS = 1_000;
const TIMEOUT_MS = 3_000;
/** A single request can fail because the node closes an old connection. */
const SILENCE_MS = 2_000;
/** More findings are folded away. */
const FINDINGS_MAX = 4;

/** @type {{node: string, at: Date}} */
let answered;

async function poll() {
  try {
    if (document.hidden) return;
    const status = await fetchStatus();
    if (status) showStatus(status);
    else if (Date.now() - answered.at.getTime() >= SILENCE_MS) showSilence();
  } finally {
    setTimeout(poll, INTERVAL_MS);
  }
}

/** @returns {Promise<Status | null>} */
async function fetchStatus() {
  try {
    const response = await fetch("status.json", { signal: AbortSignal.timeout(TIMEOUT_MS) });
    return response.ok ? await response.json() : null;
  } catch {
    return null;
  }
}

/** @param {Status} status */
function showStatus(status) {
  const { ring } = status;
  answered = { node: ring.self, at: new Date() };
  byId("main").hidden = false;
  byId("main").classList.remove("stale");
  show("identity", "cluster ", html("b", "", ring.cluster), ", as seen by ", html("b", "", ring.self));
  showVerdict(status.verdict);
  // The findings are some seconds older than the verdict.
  const isOutdated = status.verdict.severity === "problem" && status.findings?.every(({ severity }) => severity === "ok");
  showFindings(isOutdated ? null : status.findings);
  showChange(ring.change);
  showCharts(status);
  showRing(status);
  show("upkeep", hintsCard(status.hints), repairCard(status.repair), changesCard(ring));
}

function showSilence() {
  byId("main").classList.add("stale");
  showVerdict({
    severity: "problem",
    title: `${answered.node} does not answer`,
    detail: `Everything below is from ${answered.at.toLocaleString()}. Other nodes may still be serving. This page keeps trying.`,
  });
}

/** @param {Verdict} verdict */
function showVerdict({ severity, title, detail }) {
  document.title = `${title} · Quorate`;
  byId("verdict").className = severity;
  show("verdict", html("strong", "", title), html("p", "", detail));
}

/** @param {Finding[] | null} findings */
function showFindings(findings) {
  // One of each check comes first, so that many alike do not hide another.
  const byCheck = Map.groupBy(findings?.filter(({ severity }) => severity !== "ok") ?? [], ({ check }) => check);
  const groups = [...byCheck.values()];
  const open = [...groups.map(([first]) => first), ...groups.flatMap((alike) => alike.slice(1))].map(findingItem);
  const passed = findings?.filter(({ severity }) => severity === "ok").map(findingItem) ?? [];
  const more = open.splice(FINDINGS_MAX);
  show("findings", ...open);
  byId("more").hidden = more.length === 0;
  show("more-count", quantity(more.length, "more finding"));
  show("more-findings", ...more);
  const summary = `${open.length ? "" : "all "}${quantity(passed.length, "check")} passed`;
  show("passed", `Doctor: ${findings ? summary : "checking…"}`);
  show("checks", ...passed);
}

/** @param {Finding} finding */
function findingItem({ check, severity, found, advice }) {
  const text = html("div", "", html("b", "", check), ": ", ...withCode(found), html("small", "", ...withCode(advice ?? "")));
  return html("li", "", html("span", `pill ${severity}`, severity), text);
}

/** @param {string} text */
function withCode(text) {
  return text.split("`").map((part, at) => (at % 2 ? html("code", "", part) : part));
}

/** @param {Change | null} change */
function showChange(change) {
  byId("change").hidden = !change;
  if (!change) return;
  const facts = [
    `${bytes(change.moved_bytes)} of ${bytes(change.total_bytes)} copied`,
    change.bytes_per_s && `${bytes(change.bytes_per_s)}/s`,
    change.eta_s && `about ${duration(change.eta_s)} left`,
    change.hints && `waits for ${quantity(change.hints, "hint")}`,
  ];
  const phase = change.stalled ? html("span", "pill problem", "stalled") : html("span", "pill moving", change.phase);
  show(
    "change",
    html("p", "", html("b", "", `Ring change: ${change.title}`), " ", phase),
    bar(change.moved_bytes, change.total_bytes, "copied"),
    html("small", "", facts.filter(Boolean).join(" · ")),
  );
}

/** @param {Status["hints"]} hints */
function hintsCard(hints) {
  const waiting = hints.count ? `For ${hints.homes.join(", ")}: ${bytes(hints.bytes)} of ${bytes(hints.bytes_max)}. ` : "";
  const headline = hints.count ? `${quantity(hints.count, "write")} waiting` : "None waiting";
  return card("Hints on this node", headline, `${waiting}${count(hints.replayed)} replayed since the start.`);
}

/** @param {Status["repair"]} repair */
function repairCard({ total, in_agreement, differing, fixed }) {
  if (total === 0) return card("Repair", "Nothing to compare", "This node shares no partition with another.");
  const headline = differing ? `Repairing ${quantity(differing, "partition")}` : "No known differences";
  const compared = in_agreement || differing ? `${percent(in_agreement / total)} equal when last compared.` : "Not compared yet.";
  return card("Repair", headline, `${compared} ${quantity(fixed, "record")} repaired.`);
}

/** @param {Ring} ring */
function changesCard({ change, last_change, waiting, ring_epoch }) {
  const facts = [
    ring_epoch ? `Epoch ${ring_epoch}.` : "No epoch yet.",
    last_change && `Last: ${last_change.title} (${last_change.outcome}).`,
    waiting.length && `Waiting to join: ${waiting.join(", ")}.`,
  ];
  return card("Ring changes", change ? "One in progress" : "None in progress", facts.filter(Boolean).join(" "));
}

/** @param {string} title @param {string} headline @param {string} detail */
function card(title, headline, detail) {
  return html("article", "card", html("h3", "", title), html("strong", "", headline), html("small", "", detail));
}

showStatus(JSON.parse(byId("first").textContent ?? ""));
poll();
