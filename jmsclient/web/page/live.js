/* Keeps every list and the open message current. A poll names the rows that the page shows, and the server returns their state.

   Rows keep their places: one that has left its list says so, and new ones are only counted, until the user asks for them.
   `staleSince` tells when the page cannot show the present. */

import { openReason, refresh } from "./server.js";
import { get, query } from "./session.js";
import { page, render } from "./state.js";
import { STATES } from "./words.js";

const MIN_DELAY_MS = 1500;
const MAX_DELAY_MS = 15000;
const DELAY_PER_REQUEST_MS = 15; // the slower the server answers, the less often it is asked
const RETRY_DELAY_MS = 10000;
const STALE_AFTER_SECONDS = 10;
const BLOCKED_AFTER_SECONDS = 5; // a younger outbox message is only on its way

const ACTIONABLE = ["in_doubt", "dead_letter", "refused"];
const UNDER_WAY = ["decided", "running", "unsent", "gone"];
const MOVING = ["decided", "running", "waiting", "behind", "unsent", "requeued", "retrying", "abandoned"];

/** Return a listed row as it is now. */
export const currentRow = (listed) => ({ ...listed, ...page.live?.rows[listed.key] });

/** Return what has become of a listed row, or undefined if it is still what its list says. */
export function outcomeOf(listed) {
	const { state } = currentRow(listed);
	const answer = page.handled.get(listed.key);
	if (answer && (state === listed.state || ACTIONABLE.includes(state) || UNDER_WAY.includes(state))) return answer;
	return state === listed.state || ACTIONABLE.includes(state) ? undefined : STATES[state][1].toLowerCase();
}

/** Return the number of a group's listed messages that it still has, or of those with one error text. */
export function remaining(group, text) {
	const current = page.live?.groups?.[group.reason];
	if (text === undefined) return current?.count ?? group.count;
	const index = group.texts?.findIndex(([candidate]) => candidate === text);
	return current?.texts?.[index] ?? group.texts?.[index]?.[1] ?? group.text_count;
}

/** Return a group of refused messages with only those of its listed keys that are still refused. */
export const currentGroup = (group) => ({ ...group, ...page.live?.groups?.[group.reason] });

/** Return the time at which the open view was last known to be current, if that is long ago. */
export function staleSince() {
	const { list, reasons, live, now, path } = page;
	const toServerTime = (at) => now.at + (at - page.updatedAt) / 1000;
	const loadedAt = (list ?? reasons)?.loadedAt;
	if (!loadedAt || path[0] === "now") return null;
	const at = path[0] === "find" || !live ? toServerTime(loadedAt) : (live.as_of ?? toServerTime(live.polledAt));
	return now.at - at > STALE_AFTER_SECONDS ? at : null;
}

let nextPollAt = 0;
/** Poll if it is time. After an action, `isUrgent` polls at once, and discards the answer to an earlier poll. */
export async function keepCurrent(isUrgent = false) {
	if (page.path[0] === "now" || (!isUrgent && Date.now() < nextPollAt)) return;
	const failed = [page.reasons, page.list, page.message].find((slot) => slot?.error && ![400, 501].includes(slot.status));
	if (failed && Date.now() - failed.loadedAt > RETRY_DELAY_MS) return refresh();
	if (isUrgent) page.generation += 1;
	const started = Date.now();
	nextPollAt = Infinity;
	try {
		await poll(isUrgent);
	} finally {
		nextPollAt = Date.now() + Math.min(MAX_DELAY_MS, Math.max(MIN_DELAY_MS, DELAY_PER_REQUEST_MS * (Date.now() - started)));
	}
}

async function poll(isAfterAction) {
	const { generation, message, reasons, list } = page;
	const isLoaded = reasons ? reasons.complete : list?.items;
	const polledAt = Date.now();
	const answer = isLoaded && (await query("current", shownRows()).catch(() => null)); // a failure shows as the page's age
	if (generation !== page.generation) return;
	const before = page.live?.rows[message?.key];
	// The console of another process may know less than the one that has listed the dead letters.
	if (answer && !(answer.as_of !== null && answer.as_of < reasons?.at)) apply({ ...answer, polledAt });
	if (generation !== page.generation) return;
	render();
	if (isAfterAction || movesByItself(message) || hasChanged(message, before, page.live?.rows[message?.key])) await reloadMessage();
}

function listedRows() {
	const { list, reasons } = page;
	const sections = [list, list?.decided, list?.followers, ...(reasons?.held ?? []), ...(reasons?.waiting ?? [])];
	return sections.flatMap((section) => section?.items ?? []);
}

function shownRows() {
	const { path, reasons, message } = page;
	// The server follows only the first unsent messages of a queue. Of a search's other results, it follows the open one.
	const isFollowed = (row) => !(path[0] === "find" && (row.state === "unsent" || row.key.startsWith("any:")));
	const keys = new Set(listedRows().filter(isFollowed).map((row) => row.key));
	if (message?.key && message.state !== "unsent") keys.add(message.key);
	const textsOf = (group) => (group === openReason() ? group.texts.map(([text]) => text) : []);
	const groups = path[0] === "dead-letters" ? reasons.items.map((group) => [group.reason, group.last, textsOf(group)]) : [];
	return { view: path[0], keys: [...keys], groups, version: page.live?.version ?? "" };
}

function apply(answer) {
	const live = (page.live = { refused: page.live?.refused, ...answer });
	for (const [key, { state }] of Object.entries(live.rows)) if (live.as_of === null && ACTIONABLE.includes(state)) page.handled.delete(key);
	for (const row of listedRows()) if (outcomeOf(row)) page.selected.delete(row.key);
	live.added = COUNT_NEW[page.path[0]]?.(live) ?? 0;
	const isEmpty = !listedRows().length && !page.reasons?.items.length && !page.path[1];
	const canBeRead = page.path[0] !== "dead-letters" || live.read > 0;
	if (isEmpty && live.added > 0 && canBeRead) refresh(); // there is nothing that could move
}

const sum = (numbers) => numbers.reduce((total, value) => total + value, 0);

/** For each view, the function that completes a poll's answer, and returns the number of messages that the page lacks. */
const COUNT_NEW = {
	"in-doubt"(live) {
		const { list } = page;
		const late = Math.min(list.followers?.late ?? 0, live.unread); // followers that the server counts as In Doubt
		const isCounted = (row) => row.state === "in_doubt" || row.waits_for === "worker";
		const unlisted = Math.max(0, live.total - late - listedRows().map(currentRow).filter(isCounted).length);
		live.followers += late;
		live.unlisted = unlisted;
		return Math.max(0, unlisted - (list.total - list.items.length)) + (list.followers ? 0 : live.followers);
	},
	"dead-letters"(live) {
		const { items, read } = page.reasons;
		const inUnlistedGroups = read - sum(items.map((group) => group.count));
		return Math.max(0, live.read - inUnlistedGroups - sum(items.map((group) => remaining(group)))) + live.unread;
	},
	outbox(live) {
		const { items, held, waiting } = page.reasons;
		const stillRefused = new Set(live.refused.flatMap((group) => group.keys));
		const current = ({ reason, keys }) => {
			const left = keys.filter((key) => stillRefused.has(key));
			return [reason, { keys: left, count: left.length, held: live.refused.find((group) => group.reason === reason)?.held ?? 0 }];
		};
		live.groups = Object.fromEntries(items.map(current));
		const lacks = (sections, name) => !sections.some(({ queue }) => queue === name);
		const unlisted = Object.entries(live.queues).map(
			([name, counts]) =>
				(lacks(held, name) ? counts.held : 0) + (lacks(waiting, name) && counts.age > BLOCKED_AFTER_SECONDS ? counts.waiting : 0),
		);
		return stillRefused.size - sum(items.map((group) => remaining(group))) + sum(unlisted);
	},
};

const movesByItself = (message) =>
	MOVING.includes(message?.state) ||
	message?.waits_for === "rerun" ||
	message?.freed_run ||
	message?.recorded_steps?.some((step) => step.state === "unfinished");

/** Return whether the open message's row differs from the previous poll's, or else from the message as it was loaded. */
function hasChanged(message, before, row) {
	const fields = before ? ["state", "seen", "version", "waits_for", "followers", "copies", "text"] : ["state", "seen", "version"];
	return Boolean(row) && fields.some((name) => name in row && row[name] !== (before ?? message)[name]);
}

async function reloadMessage() {
	const { message } = page;
	if (!message?.key) return;
	const started = Date.now();
	const response = await get("message", { key: message.key }).catch(() => null);
	if (!response) delete page.live?.rows[message.key]; // so that the next poll finds the change again
	else if (page.message?.requestKey === message.requestKey && !(page.message.requestedAt > started))
		page.message = {
			...response,
			requestKey: message.requestKey,
			requestedAt: started,
			content: response.content ?? message.content,
			hint: response.hint || message.hint,
		};
	render();
}
