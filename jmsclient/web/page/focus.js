/* Keeps the keyboard focus in place when the focused control is removed, hidden or disabled. The browser would drop it to the body.

   The focus moves to the control's nearest remaining container, and never to another button, which a repeated key would press.
   It returns to the control if that is drawn again under the same `data-row` or `data-control`. */

import { $ } from "./elements.js";

let last = null; // { path, name }: the last focused control followed by its ancestors, and its name if it has one
let standIn = null; // the container that has the focus instead of that control

const nameOf = (element) => element.dataset.row ?? element.dataset.control;
const isUsable = (element) => element.getClientRects().length > 0 && !element.disabled;

/** Call `draw`, and restore the focus if it was lost. */
export function keepingFocus(draw) {
	const focused = document.activeElement;
	draw();
	if (focused !== document.body && document.activeElement === document.body && isUsable(focused))
		focused.focus({ preventScroll: true }); // the element was only moved
	restoreFocus();
}

function restoreFocus() {
	const focused = document.activeElement;
	if (!last || $("ask").open) return;
	const [control] = last.path;
	const isLost = focused === document.body ? !isUsable(standIn ?? control) : !isUsable(focused);
	if (!isLost && focused !== standIn) return;
	const named = last.name ? [...document.querySelectorAll("[data-row], [data-control]")] : [];
	const target = named.find((element) => nameOf(element) === last.name && isUsable(element));
	if (target) return target.focus({ preventScroll: true });
	if (!isLost) return;
	standIn = last.path.slice(1).find(isUsable);
	standIn.tabIndex = -1;
	standIn.focus({ preventScroll: true });
}

addEventListener("focusin", (event) => {
	if (event.target === standIn || event.target.closest("dialog")) return;
	last = { path: event.composedPath().filter((node) => node instanceof HTMLElement), name: nameOf(event.target) };
	standIn = null;
});
$("ask").addEventListener("close", restoreFocus);
