/* Requests, and the token behind them. The token stays in this tab; the cookie that it is traded for can only read. */

import { promptForToken, showStatus } from "./dialogs.js";

const STORAGE_KEY = `jmsclient token ${location.pathname}`;

/** The server's answer. What is thrown has a sentence, and a `status` unless the server was not reached. */
async function request(address, options) {
	const response = await fetch(`api/${address}`, options).catch(() => Promise.reject(new Error("The worker is not responding.")));
	const body = await response.json().catch(() => ({ error: `The server returned HTTP ${response.status}.` }));
	if (!response.ok) throw Object.assign(new Error(body.error), { status: response.status });
	return body;
}
export const get = (name, query = {}) => request(`${name}?${new URLSearchParams(query)}`);
export const post = (name, body = {}) =>
	request(name, {
		method: "POST",
		headers: { "Content-Type": "application/json", Authorization: `Bearer ${sessionStorage.getItem(STORAGE_KEY) ?? ""}` },
		body: JSON.stringify(body),
	});

export const storeToken = (token) => sessionStorage.setItem(STORAGE_KEY, token.replace(/[^!-~]/g, ""));

/** Get a cookie, and ask for the token until it is right. False: the person gave up. */
export async function signIn(explanation) {
	for (;;) {
		try {
			if (sessionStorage.getItem(STORAGE_KEY)) return Boolean(await post("session"));
		} catch (error) {
			if (!(error.status < 500)) return (showStatus(error.message, true), false); // nobody has said that the token is wrong
			explanation = error.message;
			sessionStorage.removeItem(STORAGE_KEY);
		}
		const token = await promptForToken(explanation);
		if (token === null) return false;
		storeToken(token);
	}
}
