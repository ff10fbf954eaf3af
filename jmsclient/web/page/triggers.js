/* The trigger table: running handlers, latencies, buffers and long runs. */

import { button, h, icon, withVisibleSpaces } from "./elements.js";
import { performAction } from "./server.js";
import { hashFor, page } from "./state.js";
import { cell, row, table } from "./tables.js";
import { duration, elapsed, number, pluralize, rate } from "./words.js";

export function triggersTable(triggers) {
	const hasDiscards = triggers.some((trigger) => trigger.discarded);
	const rows = triggers.map((trigger) => {
		const sources = trigger.destinations.join(", ");
		const busy = trigger.running;
		const longRunCount = trigger.long_runs.length;
		return row(
			`trigger:${trigger.key}`,
			trigger.name,
			[
				trigger.state !== "enabled"
					? trigger.state_text
					: sources !== trigger.name && h("span", { class: "from" }, `from ${sources}`),
				parkedNote(page.now.history.parked?.find((counts) => counts.key === trigger.key)),
			],
			[
				cell(
					[
						h("span", null, `${busy} of ${trigger.concurrency}`),
						h(
							"span",
							{ class: "slots", "aria-hidden": "true" },
							Array.from({ length: Math.min(trigger.concurrency, 16) }, (_, index) =>
								h("i", { class: index < busy && (index < longRunCount ? "long" : "busy") }),
							),
						),
					],
					"running",
				),
				cell(
					longRunCount ? h("span", { class: "long" }, icon("wrong"), elapsed(trigger.long_runs[0].since)) : busy ? "< 10 s" : "",
					"number longest",
				),
				cell(rate(trigger.rate), "number wide"),
				cell(number(trigger.duplicates), "number wide"),
				cell(duration(trigger.median), "number wide"),
				cell(duration(trigger.p99), "number wide"),
				cell(number(trigger.kept), "number wide"),
				cell(trigger.read_ahead.length === 0 ? "off" : number(trigger.taken), "number wide"),
				...(hasDiscards ? [cell(number(trigger.discarded), "number wide")] : []),
			],
			() => triggerDetails(trigger),
		);
	});
	return table(
		"Triggers",
		"triggers",
		[
			["Trigger"],
			["Running", "running"],
			["Longest", "number longest"],
			["Done/s", "number wide"],
			["Duplicates", "number buffer wide"],
			["Median", "number wide"],
			["p99", "number wide"],
			["Prefetched", "number buffer wide"],
			["Read ahead", "number buffer wide"],
			...(hasDiscards ? [["Discarded", "number buffer wide"]] : []),
		],
		rows,
		"No triggers are running.",
	);
}

/** Return a trigger's parked messages in a few words. Only those that need a person ask for attention. */
function parkedNote(counts) {
	if (!counts) return null;
	const total = counts.needing_person + counts.unread + counts.rerunning + counts.untaken + counts.followers;
	return counts.needing_person
		? h("span", { class: "parked long" }, icon("wrong"), counts.phrases[0])
		: h("span", { class: "parked" }, `${number(total)} parked`);
}

/** Return the buttons that apply to some process. A trigger can be suspended in one worker, and enabled in another. */
function stateButtons({ key, processes, processes_enabled: enabled }) {
	const item = (label, act, text) => h("li", null, button(label, () => performAction({ act, on: [key] })), h("span", null, text));
	const isMixed = enabled > 0 && enabled < processes;
	const where = isMixed ? " in every worker" : "";
	return [
		enabled > 0 && item("Suspend", "suspend", `Stops receiving messages${where} until resumed.`),
		enabled < processes && item("Resume", "resume_trigger", `Starts receiving messages${where} again.`),
	];
}

/** What becomes of a freed handler's message, by the trigger's `in_doubt`. */
const AFTER_FREE = {
	park: "Its message will be In Doubt.",
	run: "Its message runs again at once, beside the old handler, so its work can happen twice. Only an unfinished step parks it.",
	dead_letter: "Its message becomes a dead letter that is In Doubt.",
	acknowledge: "Its message is discarded, even if its work is never done.",
	redeliver: "Its message returns to the broker, and stays In Doubt.",
	resolver: "The resolver decides its message, which may run again beside the old handler.",
};

const freedRun = (run) =>
	h(
		"p",
		{ key: run.token },
		"The freed handler of ",
		h("a", { href: hashFor("find", run.id), class: "id" }, run.id),
		` is still running in ${run.where} on ${run.worker}, for ${elapsed(run.since)}.`,
	);

function triggerDetails(trigger) {
	const stuck = trigger.long_runs;
	const buffers = trigger.read_ahead.map((each) => `up to ${pluralize(each.limit, "message")} under ${each.policy}`).join(", and ");
	const afterFree = AFTER_FREE[trigger.in_doubt] ?? "Its message is then treated as after a crash, and may run again beside it.";
	const free = (runs, name) =>
		performAction(
			{ act: "free", on: [trigger.key], tokens: runs.map((run) => run.token) },
			{
				title: `Free ${name}?`,
				yes: "Free",
				text:
					`The trigger starts ${runs.length > 1 ? "new handlers. The old ones cannot be stopped. For each of them: " : "a new handler. The old one cannot be stopped. "}` +
					afterFree +
					(trigger.has_history
						? " The trigger's other handlers go on, and keep their messages."
						: " Without a history, the trigger's other handlers in that worker get three seconds, and then their messages are released too.") +
					(trigger.taken ? ` Up to ${pluralize(trigger.taken, "message")} that it has read ahead will be lost.` : ""),
			},
		);
	return h(
		"div",
		{ class: "details" },
		stuck.length
			? h(
					"ul",
					{ class: "runs" },
					stuck.map((run) =>
						h(
							"li",
							{ key: run.token },
							h(
								"div",
								null,
								h("a", { href: hashFor("find", run.id), class: "id" }, withVisibleSpaces(run.id)),
								h("p", null, `in ${run.where} on ${run.worker} for ${elapsed(run.since)}`),
							),
							button("Free", () => free([run], run.id), { "aria-label": `Free ${run.id}` }),
						),
					),
				)
			: !trigger.freed_runs.length &&
				h("p", null, trigger.running ? "No handler has run for longer than 10 seconds." : "No handler is running."),
		trigger.freed_runs.map(freedRun),
		h(
			"ul",
			{ class: "acts" },
			stuck.length > 1 &&
				h(
					"li",
					null,
					button(`Free all ${stuck.length}`, () => free(stuck, `all ${stuck.length}`)),
					h("span", null, `For each handler: ${afterFree}`),
				),
			stateButtons(trigger),
		),
		h("p", null, `Skipped ${pluralize(trigger.duplicates, "duplicate")} since the workers started.`),
		Boolean(buffers) && h("p", null, `Reads ahead ${buffers}. Discarded since the workers started: ${trigger.discarded}.`),
	);
}
