/* The buttons that retry, redirect and drop dead letters and refused outbox messages. */

import { promptForDestination, promptForKeys, showStatus } from "./dialogs.js";
import { button, h } from "./elements.js";
import { openReason, performAction } from "./server.js";
import { query } from "./session.js";
import { page } from "./state.js";
import { otherServiceWarning, pluralize } from "./words.js";

const CONSEQUENCES = {
	dead_letter: {
		retry: "The messages are requeued and processed again. Any that fail return here.",
		redirect: "Each message goes to the destination that you name, instead of its original one.",
		drop: "Dropped messages are deleted permanently.",
	},
	refused: {
		retry: "The relay sends the messages again, followed by those held behind them. Any that the broker refuses return here.",
		redirect: "The relay sends each message to the destination that you name. Those held behind it with the same destination follow.",
		drop: "Dropped messages are deleted permanently. The relay then sends those held behind them.",
	},
};

/** Perform a retry. If the server leaves dead letters that are In Doubt, offer to retry them too. */
async function retryAskingAboutDoubt(action, confirmation) {
	const response = await performAction(action, confirmation);
	if (!response?.left_in_doubt) return response;
	const title = `Left ${pluralize(response.left_in_doubt, "message")} In Doubt. Retry anyway?`;
	const text = "Their handlers may have done their work, which a retry would repeat. Check your own data first.";
	const on = action.on?.filter((key) => !response.done.includes(key));
	return performAction({ ...action, on, count: action.count && action.count - response.count, in_doubt: true }, { title, yes: "Retry anyway", text });
}

/** Drop dead letters after a confirmation that counts their keys, and offers to keep them. */
async function dropAskingAboutKeys(action, confirmation) {
	const preview = await query("drop-preview", action).catch((error) => showStatus(`Nothing was done. ${error.message}`, true));
	if (!preview) return;
	const { keys, exact, unreached } = preview;
	const text = [
		confirmation.text,
		keys ? `This forgets ${exact ? "" : "up to "}${pluralize(keys, "key")}, so that a resend runs.` : "This forgets no key.",
		unreached &&
			`This console does not find ${pluralize(unreached, "key")} of another service. That service may skip a resend, so that both copies are lost. Drop such messages in its own console.`,
	]
		.filter(Boolean)
		.join(" ");
	if (!keys) return performAction(action, { ...confirmation, text });
	const keep = await promptForKeys({ ...confirmation, text });
	if (keep !== null) performAction({ ...action, keep_keys: keep });
}

/** Return the buttons for the messages of `selection`, which have the given state. Retrying one message needs no confirmation,
    unless it is in another service's group, or `held` messages follow it. */
export function repairButtons(state, selection, name, { bulk = false, disabled = false, group = openReason(), held = 0 } = {}) {
	const texts = CONSEQUENCES[state];
	const warning = otherServiceWarning(group);
	const heldText = held > 0 ? `That also sends ${pluralize(held, "held message")}.` : "";
	const warned = (text) => `${warning} ${text} ${heldText}`.trim();
	const label = (verb) => (bulk ? `${verb} ${name}` : verb);
	const confirmation = (verb, text) => ({ title: `${verb} ${name}?`, yes: verb, text: warned(text) });
	const retry = () => retryAskingAboutDoubt({ act: "retry", ...selection }, (bulk || warning || held > 0) && confirmation("Retry", texts.retry));
	const drop = () => (state === "refused" ? performAction : dropAskingAboutKeys)({ act: "drop", ...selection }, confirmation("Drop", texts.drop));
	async function redirect() {
		const to = await promptForDestination({ title: `Retry ${name} to another destination?`, text: warned(texts.redirect) });
		const action = { act: "retry", ...selection, to };
		const { missing, unchecked } = (to && (await retryAskingAboutDoubt(action))) || {};
		if (!missing) return;
		const doubt = unchecked ? `It is unknown whether ${missing} exists` : `The broker has no queue ${missing}`;
		const text = "No consumer may read the messages there, so check the name.";
		retryAskingAboutDoubt({ ...action, yes: true }, { title: `${doubt}. Use it anyway?`, yes: "Use it", text });
	}
	return h(
		"div",
		{ class: `choice${bulk ? " bulk" : ""}${bulk && page.selected.size ? " pinned" : ""}` },
		button(label("Retry"), retry, { class: !warning && "first", disabled }),
		button("Retry to…", redirect, { disabled }),
		button(label("Drop"), drop, { disabled }),
	);
}
