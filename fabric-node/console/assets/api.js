// Requests to the REST API, which `fabricctl console` proxies below the page's own URL.

import { queryString } from "./route.js";

const POLL_INTERVAL_MS = 2000;

class Forbidden extends Error {}

/**
 * @param {string[]} path The segments after `v1`.
 * @param {AbortSignal} signal
 * @param {Record<string, string>} params
 * @returns {Promise<any>}
 */
export async function get(path, signal, params = {}) {
    const url = `v1/${path.map(encodeURIComponent).join("/")}${queryString(params)}`;
    const response = await fetch(url, { signal }).catch((cause) => {
        throw new Error("No answer. Is fabricctl console still running?", { cause });
    });
    if (response.ok) return response.json();
    const body = await response.json().catch(() => null);
    const message = body?.message ?? `HTTP ${response.status} ${response.statusText}`;
    throw response.status === 403 ? new Forbidden(message) : new Error(message);
}

/** Turns a refusal by the caller's role into null. @param {Error} error */
export function nullIfForbidden(error) {
    if (error instanceof Forbidden) return null;
    throw error;
}

/**
 * Repeats a task while the tab is visible. Slow tasks repeat less often, which bounds the load on a large cluster.
 * @param {AbortSignal} signal @param {() => unknown} task
 */
export async function poll(signal, task) {
    while (!signal.aborted) {
        const started = performance.now();
        if (!document.hidden) await task();
        const pause = Math.max(POLL_INTERVAL_MS, 2 * (performance.now() - started));
        await new Promise((resolve) => setTimeout(resolve, pause));
    }
}

/** Returns a source of signals, each of which aborts the previous one. @param {AbortSignal} [parent] */
export function latestOnly(parent) {
    let controller = new AbortController();
    parent?.addEventListener("abort", () => controller.abort());
    return () => {
        controller.abort();
        controller = new AbortController();
        return controller.signal;
    };
}
