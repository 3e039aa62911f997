// Shows a picture, with pan and zoom by pointer and keyboard.

import { fill, html, svg } from "../dom.js";

const ZOOM_STEP = 1.25;
const PAN_STEP = 60;
/** Keeps a small graph from being magnified to fill the window. */
const FITTED_WIDTH_MIN = 860;

export class Viewport {
    #size = { width: FITTED_WIDTH_MIN, height: 1 };

    #canvas = svg("svg", {
        tabindex: 0,
        role: "group",
        onkeydown: (event) => this.#onKey(event),
        onwheel: (event) => this.#onWheel(event),
        onpointermove: (event) => this.#onPointerMove(event),
    });

    element = html("div", { class: "card viewport", onfocusin: (event) => this.#reveal(event.target) },
        this.#canvas,
        html("div", { class: "controls" },
            html("button", { "aria-label": "Zoom in", onclick: () => this.#zoom(ZOOM_STEP) }, "+"),
            html("button", { "aria-label": "Zoom out", onclick: () => this.#zoom(1 / ZOOM_STEP) }, "−"),
            html("button", { onclick: () => this.#fit() }, "Fit")));

    /** @param {string} name */
    constructor(name) {
        this.#canvas.setAttribute("aria-label", `${name}. Arrow keys pan, + and - zoom, 0 fits.`);
    }

    /** Keeps the position unless the picture's size changes. @param {{element: SVGElement, width: number, height: number}} picture */
    show({ element, width, height }) {
        fill(this.#canvas, element);
        if (width === this.#size.width && height === this.#size.height) return;
        this.#size = { width, height };
        this.#fit();
    }

    #fit() {
        const width = Math.max(this.#size.width, FITTED_WIDTH_MIN);
        this.#canvas.setAttribute("viewBox", `${(this.#size.width - width) / 2} 0 ${width} ${this.#size.height}`);
    }

    /** Moves the picture by screen pixels. @param {number} x @param {number} y */
    #pan(x, y) {
        const scale = this.#canvas.getScreenCTM()?.a ?? 1;
        this.#canvas.viewBox.baseVal.x -= x / scale;
        this.#canvas.viewBox.baseVal.y -= y / scale;
    }

    /** @param {number} factor @param {DOMPoint} origin The point on the screen that stays in place. */
    #zoom(factor, origin = centre(this.#canvas)) {
        const matrix = this.#canvas.getScreenCTM();
        if (!matrix || (factor > 1 ? matrix.a > 4 : matrix.a < 0.1)) return;
        const { x, y } = origin.matrixTransform(matrix.inverse());
        const view = this.#canvas.viewBox.baseVal;
        view.x = x + (view.x - x) / factor;
        view.y = y + (view.y - y) / factor;
        view.width /= factor;
        view.height /= factor;
    }

    /** Centres a box or label that got the keyboard focus while out of sight. @param {Element} target */
    #reveal(target) {
        const [from, to] = [centre(target), centre(this.#canvas)];
        if (target.matches("[role=button]:focus-visible") && !target.contains(document.elementFromPoint(from.x, from.y))) {
            this.#pan(to.x - from.x, to.y - from.y);
        }
    }

    /** @param {PointerEvent} event */
    #onPointerMove({ buttons, movementX, movementY, pointerId }) {
        if (buttons !== 1) return;
        // Capturing the pointer cancels the click on a box, so a slight tremor must not do it.
        if (Math.hypot(movementX, movementY) > 3) this.#canvas.setPointerCapture(pointerId);
        this.#pan(movementX, movementY);
    }

    /** @param {WheelEvent} event */
    #onWheel(event) {
        event.preventDefault();
        this.#zoom(ZOOM_STEP ** (-event.deltaY / 100), new DOMPoint(event.clientX, event.clientY));
    }

    /** @param {KeyboardEvent} event */
    #onKey(event) {
        const action = {
            ArrowLeft: () => this.#pan(PAN_STEP, 0),
            ArrowRight: () => this.#pan(-PAN_STEP, 0),
            ArrowUp: () => this.#pan(0, PAN_STEP),
            ArrowDown: () => this.#pan(0, -PAN_STEP),
            "+": () => this.#zoom(ZOOM_STEP),
            "-": () => this.#zoom(1 / ZOOM_STEP),
            0: () => this.#fit(),
        }[event.key];
        if (!action || event.ctrlKey || event.metaKey || event.altKey) return;
        event.preventDefault();
        action();
    }
}

/** @param {Element} element */
function centre(element) {
    const { x, y, width, height } = element.getBoundingClientRect();
    return new DOMPoint(x + width / 2, y + height / 2);
}
