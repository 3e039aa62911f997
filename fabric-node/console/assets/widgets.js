// The elements that several views use.

import { fill, html } from "./dom.js";
import { currentRoute, remember } from "./route.js";

/** @import { Attributes, Child } from "./dom.js" */
/** @import { Params } from "./route.js" */
/** @typedef {"good" | "warn" | "bad" | "plain"} Tone */

/** @param {Tone} tone @param {string} text */
export const badge = (tone, text) => html("span", { class: `badge ${tone}` }, text);

/** @param {Tone} tone @param {Child[]} children */
export const notice = (tone, ...children) => html("p", { class: `notice ${tone}`, role: tone === "bad" && "alert" }, ...children);

/** A secondary line. @param {Child[]} children */
export const small = (...children) => html("small", {}, ...children);

/** @param {string} text */
export const placeholder = (text) => html("p", { class: "placeholder" }, text);

/** @param {Api.Coverage} coverage */
export const partialNotice = ({ partial, unreachable }) =>
    partial && notice("warn", `Partial result: no answer from ${unreachable.join(", ")}.`);

/** @param {string[]} headings @param {(Child | Child[])[][]} rows */
export function table(headings, rows) {
    return html("table", { class: "card list" },
        html("thead", {}, html("tr", {}, ...headings.map((heading) => html("th", { scope: "col" }, heading)))),
        html("tbody", {}, ...rows.map((row) => html("tr", {}, ...row.map((cell) => html("td", {}, ...[cell].flat()))))));
}

/** An input for the URL parameter `name`. @param {string} label @param {string} name @param {Attributes} attributes */
export function field(label, name, attributes = {}) {
    const value = currentRoute().params[name];
    const state = attributes.type === "checkbox" ? { value: "true", checked: value === "true" } : { value };
    return html("label", {}, label, html("input", { name, autocomplete: "off", spellcheck: "false", ...state, ...attributes }));
}

/**
 * A form that keeps its values in the URL. If the initial values are valid, `submit` is called with them at once.
 * @param {string} action @param {Child[]} fields @param {(values: Params) => unknown} submit
 */
export function form(action, fields, submit) {
    const element = html("form", {}, ...fields, html("button", { class: "primary" }, action));
    const values = () => Object.fromEntries([...element.querySelectorAll("input")]
        .map((input) => [input.name, input.type === "checkbox" && !input.checked ? "" : input.value.trim()]));
    element.addEventListener("submit", (event) => {
        event.preventDefault();
        remember(values());
        submit(values());
    });
    if (element.checkValidity()) submit(values());
    return element;
}

/**
 * Fills an element with the result of `render` or with its error, unless the signal is aborted first.
 * @param {Element} element @param {AbortSignal} signal @param {() => Promise<Child[]>} render
 */
export async function load(element, signal, render) {
    if (!element.hasChildNodes()) fill(element, placeholder("Loading…"));
    const children = await render().catch((error) => [notice("bad", error.message)]);
    if (!signal.aborted) fill(element, ...children);
}
