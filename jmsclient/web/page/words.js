/* Formats numbers, times and states for display. */

import { h } from "./elements.js";
import { page } from "./state.js";

const NUMBERS = new Intl.NumberFormat("en");
const TIMES = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const DAYS = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
const UNKNOWN = "–"; // shown instead of 0 for a value that was not reported

export const number = (value) => (value == null ? UNKNOWN : NUMBERS.format(Math.round(value)));
/** Format a count for a narrow badge, rounded down: 999, 1k, 99k, 99k+. */
export const shortNumber = (value) => (value >= 1e5 ? "99k+" : value >= 1000 ? `${Math.floor(value / 1000)}k` : number(value));
export const rate = (value) => (value > 0 && value < 9.95 ? value.toFixed(1) : number(value));
export const pluralize = (count, singular, plural = singular + "s") => `${number(count)} ${count === 1 ? singular : plural}`;
export const clockTime = (at, withMilliseconds) =>
	TIMES.format(at * 1000) + (withMilliseconds ? "." + String(Math.floor((at % 1) * 1000)).padStart(3, "0") : "");
export function duration(seconds) {
	if (seconds == null) return UNKNOWN;
	if (seconds < 0.0095) return `${(seconds * 1000).toFixed(1).replace(".0", "")} ms`;
	if (seconds < 0.9995) return `${Math.round(seconds * 1000)} ms`;
	if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
	if (seconds < 60) return `${Math.floor(seconds)} s`;
	if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
	if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`;
	return pluralize(Math.floor(seconds / 86400), "day");
}
export const elapsed = (at) => duration(Math.max(1, Math.floor(page.now.at - at))).replace(".0", "");
export const elapsedElement = (at) =>
	at ? h("time", { datetime: new Date(at * 1000).toISOString(), title: clockTime(at) }, elapsed(at)) : "";
/** Format the time of day, with the date if it is over 12 hours ago. List rows use this because a relative time would go stale. */
export const dateTime = (at) =>
	page.now.at - at < 43200 ? clockTime(at) : `${DAYS.format(at * 1000)} ${clockTime(at).slice(0, 5)}`;
/** Return a sentence if a group of dead letters is another service's. A group that names no service is known by its origin. */
export function otherServiceWarning(group) {
	if (group?.owner !== "other") return "";
	if (group.service && group.service !== "default") return `Belongs to another service: ${group.service}.`;
	return `Belongs to another service${group.destination && `, which reads ${group.destination}`}.`;
}
/** Return whether workers run a trigger, and none of them lets it work. */
export const isSuspended = (name) => page.now.triggers.some((trigger) => trigger.name === name && !trigger.processes_enabled);

/** Return what happens next to a parked message. The time of a rerun is local, like the page's other times. */
export function nextText({ next, due_at: dueAt, waits_for: waitsFor, state, trigger }) {
	const waitsForWorker = ["rerun", "worker"].includes(waitsFor) || state === "decided";
	if (isSuspended(trigger) && waitsForWorker) return "Waits until its trigger is resumed.";
	if (isSuspended(trigger) && waitsFor === "person" && next.includes(", and ")) return "Needs a person, or a repair and the resume of its trigger.";
	const text = dueAt ? next.replace(/ at .*/, ` at ${clockTime(dueAt)}${dueAt - page.now.at > 43200 ? ` on ${DAYS.format(dueAt * 1000)}` : ""}`) : next;
	return text ? `${text[0].toUpperCase()}${text.slice(1)}.` : "";
}
export const followersText = ({ followers }) => followers > 0 && `${pluralize(followers, "message waits", "messages wait")} behind it.`;
export const PENDING_KINDS = {
	unborn: ["not due yet", "Their delivery time has not come."],
	uncommitted_sent: ["being sent", "Sent in a transaction that has not ended."],
	uncommitted_received: ["uncommitted", "Received in a transaction that has not ended."],
	unacknowledged: ["unacknowledged", "A consumer has them and has not finished."],
	redelivery_delay: ["awaiting redelivery", "Requeued and waiting for their next attempt."],
	paused: ["held by a pause", "Hidden until insertion is resumed."],
};
export const STATES = {
	in_doubt: ["look", "In Doubt"],
	behind: ["good", "Waiting in line"],
	dead_letter: ["wrong", "Dead letter"],
	refused: ["wrong", "Refused"],
	unsent: ["look", "Unsent"],
	decided: ["good", "Decided"],
	completed: ["good", "Completed"],
	dropped: ["good", "Dropped"],
	requeued: ["good", "Requeued"],
	corrected: ["good", "Corrected"],
	moved: ["good", "Moved to its key"],
	joined: ["good", "Joined"],
	forgotten: ["look", "Forgotten"],
	gone: ["look", "No longer listed"],
	abandoned: ["look", "Abandoned"],
	retrying: ["look", "Retrying"],
	discarded: ["wrong", "Discarded"],
	expired: ["wrong", "Expired"],
	failed: ["wrong", "Failed"],
	parked: ["look", "Parked"],
	running: ["look", "Running"],
	waiting: ["look", "Waiting"],
	unknown: ["look", "Unknown"],
};
