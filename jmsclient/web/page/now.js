/* The overview. Problems are listed first, with the texts that the server provides. */

import { destinationsTable } from "./destinations.js";
import { button, h, icon, wrappable } from "./elements.js";
import { performAction } from "./server.js";
import { hashFor, page } from "./state.js";
import { triggersTable } from "./triggers.js";
import { clockTime, dateTime, duration, elapsed, elapsedElement, number, pluralize } from "./words.js";

export function nowView() {
	const { destinations, triggers, workers, headline, summary } = page.now;
	const problems = [...page.problems.values()];
	const unchecked = problems.filter((problem) => problem.absent === "not checked").length;
	return [
		h("h1", { key: "h1" }, unchecked && !page.now.problems.length ? `${pluralize(unchecked, "problem")} not checked` : headline),
		h("p", { key: "sum", class: "sum" }, summary),
		problems.length > 0 && h("ul", { key: "problems", class: "problems", "aria-label": "Problems" }, problems.map(problemRow)),
		h(
			"div",
			{ key: "columns", class: "columns" },
			h("div", null, triggersTable(triggers), parkedSection(page.now.history), replicasSection(triggers), destinationsTable(destinations)),
			h(
				"aside",
				null,
				workersSection(workers),
				historySection(page.now.history),
				outboxSection(page.now.outbox),
				logSection(page.now.log),
			),
		),
	];
}

function problemRow(problem) {
	const resolved = problem.absent === "resolved";
	const control = problem.absent
		? (problem.label || !resolved) && h("span", { class: resolved ? "over" : "unchecked" }, problem.absent)
		: problem.act
			? button(problem.label, () => performAction(problem.act), { "data-row": problem.key })
			: problem.go && h("a", { class: "button", href: hashFor(...problem.go), "data-row": problem.key }, problem.label);
	return h(
		"li",
		{ key: problem.key, class: `${resolved ? "gone" : problem.level}${problem.fresh ? " fresh" : ""}` },
		icon(resolved ? "good" : problem.level),
		h(
			"div",
			null,
			h(
				"strong",
				null,
				h("span", { class: "unseen" }, resolved ? "Resolved: " : problem.level === "wrong" ? "Error: " : "Warning: "),
				wrappable(problem.title),
			),
			h("p", null, wrappable(problem.text)),
		),
		h("span", { class: "since" }, !problem.since_known && h("small", null, "at least "), elapsedElement(problem.since)),
		control,
	);
}

const section = (id, title, content) =>
	h("section", { class: "part", key: id, "aria-labelledby": id }, h("h2", { id }, title), content);
const metric = (key, name, note, value) =>
	h("div", { key }, h("dt", null, wrappable(name), h("small", null, wrappable(note))), h("dd", null, value));
const listOrEmpty = (tag, kind, rows, emptyText) =>
	rows.length ? h(tag, { class: kind }, rows) : h("p", { class: "none" }, emptyText);

const triggerFacts = (key, name, lines) =>
	h("div", { key }, h("dt", null, wrappable(name)), h("dd", null, lines));

/** Return each trigger's parked messages by what they wait for. This includes the triggers that no worker runs now. */
function parkedSection({ parked = [] }) {
	const phrases = (counts) =>
		counts.phrases.map((phrase, index) => h("a", { href: hashFor("in-doubt"), class: !index && counts.needing_person > 0 && "long" }, phrase));
	const rows = parked.map((counts) => triggerFacts(counts.key, counts.name, phrases(counts)));
	return rows.length > 0 && section("parked", "Parked messages", h("dl", { class: "per-trigger" }, rows));
}

/** Return the role of each replica and the latest hand-over, for the triggers that elect an active replica. */
function replicasSection(triggers) {
	const rows = triggers
		.filter((trigger) => trigger.replicas.length)
		.map(({ key, name, replicas, hand_over: handOver }) =>
			triggerFacts(key, name, [
				replicas.map(({ worker, role, text }) => h("span", null, `${worker} `, h(role === "active" ? "strong" : "small", null, text))),
				handOver && h("p", null, `Latest hand-over, ${dateTime(handOver.at)}: ${handOver.text}`),
			]),
		);
	return rows.length > 0 && section("replicas", "Replicas", h("dl", { class: "per-trigger" }, rows));
}

const workerRow = (worker) =>
	worker.state === "alive"
		? metric(worker.key, worker.name, `up ${elapsed(worker.started)}`, `${worker.running} running`)
		: metric(
				worker.key,
				worker.name,
				`last seen ${elapsed(worker.heard)} ago`,
				h("span", { class: "long" }, icon("wrong"), worker.state),
			);
const workersSection = (workers) =>
	section("workers", "Workers", listOrEmpty("dl", "figures", workers.map(workerRow), "No workers found."));

function historySection({ items = [], error }) {
	const rows = items.map((item) =>
		metric(item.name, item.name.replace(/^sqlite:.*\//, "sqlite:…/"), "latency", duration(item.seconds)),
	);
	return section("history", "History", listOrEmpty("dl", "figures", rows, error ?? "None, so duplicates are not detected."));
}

function outboxSection({ items = [], error } = {}) {
	const rows = items.map((backlog) => {
		const counts = ["waiting", "refused", "held", "delayed"]
			.filter((name) => backlog[name])
			.map((name) => `${number(backlog[name])} ${name}`);
		const note = `from ${backlog.trigger_name || "application code"}${backlog.waiting ? `, oldest ${duration(backlog.age)}` : ""}`;
		const lines = counts.map((count) => h("div", null, count));
		return metric(`${backlog.trigger} ${backlog.destination} ${backlog.brokers}`, backlog.name, note, lines);
	});
	return (rows.length > 0 || Boolean(error)) && section("outbox", "Outbox", listOrEmpty("dl", "figures", rows, error));
}

/** Return an event as at most two lines, which open to its whole text. */
const eventRow = (entry) =>
	h(
		"li",
		{ key: entry.text },
		h("time", null, clockTime(entry.at).slice(0, 5)),
		h("details", null, h("summary", { title: entry.text }, wrappable(entry.text))),
	);
const logSection = (log) => section("log", "Recent events", listOrEmpty("ol", "log", log.map(eventRow), "No recent events."));
