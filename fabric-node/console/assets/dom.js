// Builds elements. Strings become text nodes, and are never parsed as markup.

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | number | boolean | undefined | ((event: any) => unknown)>} Attributes */

/**
 * An HTML element. An attribute such as `onclick` takes a listener; one that is false or undefined is omitted.
 * @type {<K extends keyof HTMLElementTagNameMap>(tag: K, attributes?: Attributes, ...children: Child[]) => HTMLElementTagNameMap[K]}
 */
export const html = (tag, attributes = {}, ...children) => build(document.createElement(tag), attributes, children);

/** @type {<K extends keyof SVGElementTagNameMap>(tag: K, attributes?: Attributes, ...children: Child[]) => SVGElementTagNameMap[K]} */
export const svg = (tag, attributes = {}, ...children) =>
    build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/**
 * Replaces an element's children. The focus moves to the replacement with the same `data-key`.
 * @type {(parent: Element, ...children: Child[]) => void}
 */
export function fill(parent, ...children) {
    const key = parent.querySelector(":focus")?.getAttribute("data-key");
    parent.replaceChildren(...children.flatMap((child) => (child && (typeof child === "string" ? escaped(child) : child)) || []));
    if (!key) return;
    /** @type {HTMLElement | null} */
    const replacement = parent.querySelector(`[data-key="${CSS.escape(key)}"]`);
    replacement?.focus({ preventScroll: true });
}

/** @type {<E extends Element>(element: E, attributes: Attributes, children: Child[]) => E} */
function build(element, attributes, children) {
    for (const [name, value] of Object.entries(attributes)) {
        if (typeof value === "function") element.addEventListener(name.slice("on".length), value);
        else if (value !== false && value !== undefined) element.setAttribute(name, escaped(String(value)));
    }
    fill(element, ...children);
    return element;
}

/**
 * Shows the characters that could hide or reverse text as escape sequences.
 * @type {(text: string) => string}
 */
function escaped(text) {
    return text.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu, (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`);
}
