/* Status messages, and the dialogs for confirmations, the token and keyboard help. */

import { $, button, h, patch } from "./elements.js";
import { number } from "./words.js";

let hideTimer = 0;
export function showStatus(text, isError) {
	clearTimeout(hideTimer);
	$("said").className = isError ? "shown wrong" : "shown";
	$("said").textContent = text;
	hideTimer = setTimeout(() => ($("said").className = ""), isError ? 12000 : 5000);
}

/** Show news, unless it would replace an error, such as the unknown result of an action during the same outage. */
export function announce(text) {
	if (!$("said").classList.contains("wrong")) showStatus(text);
}

let answer = () => {};
/** Return whether the user confirms the dialog. The event `close` comes late, so it may belong to the previous dialog. */
function showDialog(children) {
	const dialog = $("ask");
	answer(false);
	dialog.replaceChildren();
	patch(dialog, [h("form", { onsubmit: (event) => (event.preventDefault(), dialog.close(), answer(true)) }, children)]);
	dialog.onclose = () => dialog.open || answer(false);
	if (!dialog.open) dialog.showModal();
	return new Promise((resolve) => (answer = resolve));
}

const DOUBLE_CLICK_MS = 500;
const DOUBLE_CLICK_PIXELS = 4;
let lastClick = null;
/** Ignore the second half of a double click if the first half has put another button under the pointer, as a dialog does. */
function ignoreStrayClick(event) {
	if (!event.detail) return; // the keyboard
	const click = { button: event.target.closest("button"), at: event.timeStamp, x: event.clientX, y: event.clientY };
	const isSamePlace = lastClick && Math.hypot(click.x - lastClick.x, click.y - lastClick.y) <= DOUBLE_CLICK_PIXELS;
	const isRepeat = isSamePlace && (event.detail > 1 || click.at - lastClick.at < DOUBLE_CLICK_MS);
	if (isRepeat && click.button && click.button !== lastClick.button) (event.preventDefault(), event.stopPropagation());
	else lastClick = click;
}
addEventListener("click", ignoreStrayClick, { capture: true });

const close = () => $("ask").close("");
export const confirmAction = ({ title, text, yes }) =>
	showDialog([
		h("h2", { id: "asked" }, title),
		h("p", null, text),
		h(
			"div",
			{ class: "choice" },
			button("Cancel", close, { autofocus: true }),
			button(yes, null, { type: "submit", class: "first" }),
		),
	]);

/** Confirm a drop that forgets keys. Return whether to keep them instead, or null on cancel. */
export async function promptForKeys({ title, text, yes }) {
	const confirmed = await showDialog([
		h("h2", { id: "asked" }, title),
		h("p", null, text),
		h("label", { class: "option" }, h("input", { id: "keep", type: "checkbox" }), "Keep the keys, because the work was completed by hand"),
		h("div", { class: "choice" }, button("Cancel", close, { autofocus: true }), button(yes, null, { type: "submit", class: "first" })),
	]);
	return confirmed ? $("keep").checked : null;
}

/** Return the token that the user enters, or null on cancel. The input is then removed from the document. */
export async function promptForToken(text) {
	const confirmed = await showDialog([
		h("h2", { id: "asked" }, "Token needed"),
		h("p", null, text),
		h("label", null, "Token", h("input", { id: "token", type: "password", autocomplete: "current-password", required: true })),
		h("div", { class: "choice" }, button("Cancel", close), button("Sign in", null, { type: "submit", class: "first" })),
	]);
	const token = confirmed ? $("token").value : null;
	$("token")?.remove();
	return token;
}

/** Return the destination that the user enters, or null on cancel. */
export async function promptForDestination({ title, text }) {
	const input = { id: "target", required: true, pattern: ".*\\S.*", autocomplete: "off", autocapitalize: "none", spellcheck: "false" };
	const confirmed = await showDialog([
		h("h2", { id: "asked" }, title),
		h("p", null, text),
		h("label", null, "Destination", h("input", { ...input, placeholder: "orders, or topic:///prices" })),
		h("div", { class: "choice" }, button("Cancel", close), button("Retry", null, { type: "submit", class: "first" })),
	]);
	return confirmed ? $("target").value.trim() : null;
}

/** Return the JSON text that the user enters as a step's result, "" for none, or null on cancel. */
export async function promptForResult({ title, text, required, yes = "It happened" }) {
	const oninput = ({ target }) => target.setCustomValidity(resultProblem(target.value.trim(), required));
	const input = { id: "result", required, oninput, autocomplete: "off", autocapitalize: "none", spellcheck: "false" };
	const confirmed = await showDialog([
		h("h2", { id: "asked" }, title),
		h("p", null, text),
		h("label", null, `Result as JSON${required ? "" : " (optional)"}`, h("input", { ...input, placeholder: "What the step's function would have returned" })),
		h("div", { class: "choice" }, button("Cancel", close), button(yes, null, { type: "submit", class: "first" })),
	]);
	return confirmed ? $("result").value.trim() : null;
}

const MAX_RESULT_BYTES = 65536; // the most that a history stores

/** Return why the server would refuse this result, or "". */
function resultProblem(text, required) {
	if (!text) return required ? "Enter the step's result. Spaces alone are no result." : "";
	try {
		const bytes = new TextEncoder().encode(JSON.stringify(JSON.parse(text))).length;
		return bytes > MAX_RESULT_BYTES ? `This result has ${number(bytes)} bytes, and the limit is ${number(MAX_RESULT_BYTES)}.` : "";
	} catch (error) {
		return /^[{["]/.test(text) ? `This is not valid JSON: ${error.message}` : 'Put text in double quotes: "paid".';
	}
}

const KEYS = {
	"/": "find a message",
	"j k": "next, previous",
	Enter: "open",
	x: "select",
	Escape: "back",
	"1 2 3 4 5": "switch view",
	"?": "show shortcuts",
};
export const showHelp = () =>
	showDialog([
		h("h2", { id: "asked" }, "Keys"),
		h(
			"dl",
			{ class: "figures keys" },
			Object.entries(KEYS).map(([key, description]) =>
				h(
					"div",
					null,
					h("dt", null, description),
					h(
						"dd",
						null,
						key.split(" ").map((name) => h("kbd", null, name)),
					),
				),
			),
		),
		h("div", { class: "choice" }, button("Close", close, { autofocus: true })),
	]);
