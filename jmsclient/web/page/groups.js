/* Components for the views that group stuck messages, so that a whole group shares one explanation and one set of buttons. */

import { h, icon, wrappable } from "./elements.js";
import { countUnchanged, listHeader, messageRows, splitView } from "./lists.js";
import { currentGroup, remaining } from "./live.js";
import { messageView } from "./message.js";
import { repairButtons } from "./repairs.js";
import { chosenText, load, openReason, orderedGroups } from "./server.js";
import { hashFor, page } from "./state.js";
import { number, pluralize } from "./words.js";

/**
 * Return the groups of `page.reasons` beside the open group or message. `describe` returns a group's texts and its selection.
 * `filter.control` is shown above the groups that `filter.matches`. The groups of other services follow in a list of their own,
 * and `footer` comes last.
 */
export function groupsView(title, state, describe, filter = { matches: () => true }, footer = null) {
	const { reasons, path } = page;
	const open = [openReason()].find((group) => group && filter.matches(group));
	const truncation = ["The list is incomplete.", ...(reasons.gaps ?? [])].join(" ");
	const note = reasons.complete ? reasons.more && truncation : `Still loading: ${number(reasons.read)} so far.`;
	const own = orderedGroups().filter((group) => group.owner !== "other");
	const others = orderedGroups().filter((group) => group.owner === "other");
	const rows = (key, groups) =>
		h(
			"ul",
			{ key, class: `rows ${key}` },
			groups.filter(filter.matches).map((group) => groupRow(group, describe(group), group === open)),
		);
	const warning = open && describe(open).warning;
	const othersCount = others.reduce((sum, group) => sum + remaining(group), 0);
	const noneText = reasons.complete && !reasons.gaps?.length ? "This service has none." : "None of this service was found so far.";
	return splitView(
		[
			listHeader(title),
			filter.control,
			others.length > 0 && !own.length && h("p", { key: "none", class: "none next" }, noneText),
			!orderedGroups().some(filter.matches) && filter.control && h("p", { key: "unmatched", class: "none next" }, "No group matches the filter."),
			rows("own", own),
			others.some(filter.matches) && [
				h("h2", { key: "apart", class: "apart" }, "Other services", h("span", null, number(othersCount))),
				rows("others", others),
			],
			note && h("p", { class: "none next" }, note),
			footer,
		],
		[
			warning && h("p", { key: "warning", class: "state look" }, icon("look"), warning),
			path[2] ? messageView(hashFor(path[0], path[1])) : open && groupDetails(open, describe(open), state),
		],
		path[2] || (path[1] && open),
	);
}

const groupRow = (group, { heading, source }, open) =>
	h(
		"li",
		{ key: group.reason, class: !remaining(group) && "gone" },
		h(
			"a",
			{ href: hashFor(page.path[0], group.reason), "data-row": group.reason, "aria-current": open && "true" },
			h("span", { class: "what" }, wrappable(heading)),
			h("span", { class: "count" }, (!remaining(group) && page.handled.get(group.reason)) || number(remaining(group))),
			hasTypicalText(group) && group.text && h("small", { class: "brief" }, group.text),
			source && h("small", null, source),
		),
	);

/** Return whether most of the group's messages have its `text`, so that the text can stand for the group. */
const hasTypicalText = (group) => group.text_count * 2 > group.count;

/** Describe a group whose listed messages were all acted on. A dead letter that fails again counts as a new one. */
const afterLastText = (group) =>
	page.retried.has(group.reason)
		? "The listed messages were retried or dropped. A retried one returns here if it fails again."
		: "The listed messages were dropped, or handled elsewhere.";

function groupDetails(group, { heading, explanation, facts, all }, state) {
	const count = remaining(group);
	const shown = chosenText() ? remaining(group, chosenText().text) : count;
	const share = `${number(Math.min(count, remaining(group, group.text)))} of ${number(count)} have this text. The list shows the other texts.`;
	const ownText = (message) => (message.text !== group.text || !hasTypicalText(group)) && message.text;
	const heldText = ({ held }) => held > 0 && `${number(held)} held behind it`;
	return h(
		"article",
		{ key: group.reason },
		h("a", { class: "back", href: hashFor(page.path[0]) }, "All groups"),
		h("h1", null, wrappable(heading)),
		h("p", { class: "lead" }, hasTypicalText(group) ? wrappable(group.text) : "The texts differ. The list shows each."),
		explanation && h("p", { class: "facts" }, explanation),
		hasTypicalText(group) && group.text_count < group.count && h("p", { class: "facts" }, share),
		h(
			"div",
			{ class: "facts either" },
			h("p", { class: !count && "spacer" }, wrappable(`${pluralize(count, "message")} ${facts}`)),
			h("p", { class: count > 0 && "spacer" }, afterLastText(group)),
		),
		group.texts?.length > 1 && textFilter(group),
		all && groupActions(state, chosenText() ? { ...all, text: chosenText().text } : all, shown, group),
		group.traceback && [h("h2", null, "Traceback"), h("pre", { tabindex: 0 }, group.traceback)],
		h("h2", null, "Messages"),
		messageRows(
			(message) => hashFor(page.path[0], group.reason, message.key),
			(_, listed) => [ownText(listed), heldText(listed), listed.hint].filter(Boolean).join(" · "),
			true,
			page.live ? Math.max(0, shown - countUnchanged(page.list?.items)) : Infinity,
		),
	);
}

/** Return a control that limits the group's list and buttons to one of its most common error texts. */
function textFilter(group) {
	const { reason, texts, distinct_texts: distinct } = group;
	const onchange = ({ target }) => {
		page.errorText = target.selectedIndex ? { reason, text: texts[target.selectedIndex - 1][0] } : null;
		load();
	};
	const option = ([text]) => h("option", { selected: text === chosenText()?.text }, `${text || "(no text)"} (${number(remaining(group, text))})`);
	const control = h("select", { "aria-label": "Filter by error text", onchange }, h("option", null, "All texts"), texts.map(option));
	const note = `The filter has the ${texts.length} most common of ${number(distinct)} texts. The search finds every text.`;
	return [h("div", { key: "texts", class: "filter" }, control), distinct > texts.length && h("p", { key: "more texts", class: "facts" }, note)];
}

/** Return the buttons for the selected messages, or else for `all`, which selects the group's `count` listed messages. */
function groupActions(state, all, count, group) {
	const keys = [...page.selected.keys()];
	if (keys.length) {
		const held = (page.list?.items ?? []).reduce((sum, row) => sum + (page.selected.has(row.key) ? (row.held ?? 0) : 0), 0);
		return repairButtons(state, { on: keys }, pluralize(keys.length, "selected message"), { bulk: true, held });
	}
	const options = { bulk: true, disabled: !page.reasons.complete || !count, held: currentGroup(group).held };
	return repairButtons(state, all.reason ? { ...all, count } : all, count ? `all ${number(count)}` : "all", options);
}
