/* The recorded steps of a parked message, and the two answers about an unfinished one. */

import { promptForResult } from "./dialogs.js";
import { button, h, wrappable } from "./elements.js";
import { performAction } from "./server.js";
import { dateTime, elapsed, pluralize } from "./words.js";

const STATES = { done: "Done", not_done: "Not done", unfinished: "Unfinished" };
const WAIT_ADVICE = "Wait until the step's call cannot arrive any more, and only then check the other service.";

export const unfinishedSteps = (message) => (message.recorded_steps ?? []).filter((step) => step.state === "unfinished");

/** Return the steps whose answers have decided the message, and can be changed until a worker runs it. */
export const answeredSteps = (message) =>
	(message.recorded_steps ?? []).filter((step) => step.decided_by && step.decided_by === message.decided_by);

export const stepList = ({ recorded_steps: steps, omitted_steps: omitted }) =>
	steps?.length > 0 && [
		h("h2", null, "Steps"),
		omitted > 0 && h("p", { class: "lead" }, `Not shown: ${pluralize(omitted, "earlier finished step")}. jmsclient in-doubt show --format json lists all.`),
		h(
			"dl",
			{ class: "fields" },
			steps.map((step) => h("div", { key: step.name }, h("dt", null, wrappable(step.name)), h("dd", null, describe(step)))),
		),
	];

const describe = (step) =>
	[
		`${STATES[step.state]}.`,
		`Started at ${dateTime(step.at)}, ${elapsed(step.at)} ago.`,
		step.note && `It ${step.note}.`,
		step.refusal && `Its refusal is ${step.refusal}.`,
		step.lookup_answer && `Its lookup ${step.lookup_answer}.`,
		step.result && `Result: ${step.result}.`,
		step.decided_by && `Decided by ${step.decided_by}.`,
	]
		.filter(Boolean)
		.join(" ");

/** Offer a run that gets the refusal again, or a call. To skip a refused step would tell the handler that it had succeeded. */
function refusedStepChoice(message, step, action) {
	const run = () =>
		performAction(
			{ act: "new", on: [message.key], seen: [message.seen] },
			{ title: `Run ${message.id} again?`, yes: "Run again", text: "The handler skips its finished steps. Any work outside its steps is repeated." },
		);
	const call = () =>
		performAction(
			{ act: "not_done", ...action },
			{ title: `Call ${step.name} for ${message.id}?`, yes: "Call it", text: "If a later step has done its work, that happens twice." },
		);
	return h(
		"div",
		{ key: step.name, class: "choice ask" },
		h("h2", null, `The step ${step.name} was refused, and has had no effect. Should it be called again?`),
		button([h("b", null, "Keep the refusal"), h("small", null, "Runs the handler, which gets the refusal again.")], run),
		button([h("b", null, "Call it"), h("small", null, "Runs the handler, which calls this step. No later step must have done or undone its work.")], call),
	);
}

function uncalledStepChoice(message, step, action) {
	const call = () =>
		performAction(
			{ act: "not_done", ...action },
			{ title: `Call ${step.name} for ${message.id}?`, yes: "Call it", text: "If another step has done its work, that happens twice." },
		);
	async function skip() {
		const text = "This step was not called. Unless another step has done its work, that work is lost.";
		const result = await promptForResult({ title: `Skip ${step.name} for ${message.id}?`, text, required: step.needs_result, yes: "Skip it" });
		if (result !== null) performAction({ act: "done", ...action, ...(result && { result }) });
	}
	return h(
		"div",
		{ key: step.name, class: "choice ask" },
		h("h2", null, `The step ${step.name} was not called. Is its work still to do?`),
		button([h("b", null, "Call it"), h("small", null, "Runs the handler, which calls this step.")], call),
		button([h("b", null, "Another step did its work"), h("small", null, "Runs the handler, which skips this step.")], skip),
	);
}

const answerText = ({ name, state, decided_by: by }) =>
	`${by} decided that the step ${name} ${state === "done" ? "happened" : "did not happen"}. You can change this until a worker applies it.`;

export function stepChoice(message, step) {
	const action = { on: [message.key], seen: [step.seen], step: step.name, started_at: step.at };
	if (step.refusal) return refusedStepChoice(message, step, action);
	if (step.is_uncalled) return uncalledStepChoice(message, step, action);
	async function happened() {
		const rejection = step.is_rejected ? `The step ${step.note}. ` : "";
		const text = `${rejection}The handler runs again, skips the step and sends its messages. ${WAIT_ADVICE}`;
		const result = await promptForResult({ title: `Did ${step.name} happen for ${message.id}?`, text, required: step.needs_result });
		if (result !== null) performAction({ act: "done", ...action, ...(result && { result }) });
	}
	const didNotHappen = () =>
		performAction(
			{ act: "not_done", ...action },
			{
				title: `Call ${step.name} again for ${message.id}?`,
				yes: "Call it again",
				text: `If the step did happen, it will happen twice. ${WAIT_ADVICE}`,
			},
		);
	return h(
		"div",
		{ key: step.name, class: "choice ask" },
		h("h2", null, step.decided_by ? answerText(step) : `Check the other service: did the step ${step.name} happen?`),
		button([h("b", null, "It happened"), h("small", null, "Runs the handler, which skips this step and sends its messages.")], happened),
		!(step.has_returned || message.freed_run || step.state === "not_done") &&
			button([h("b", null, "It did not happen"), h("small", null, "Runs the handler, which calls this step again.")], didNotHappen),
	);
}
