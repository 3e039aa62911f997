// Turns objects into boxes and links. Grouping bounds their number, whatever the size of the domain.

import { number, objectId } from "../format.js";
import { DRAWN_KINDS, hasProblem, references, summary } from "./objects.js";

/**
 * @typedef {object} Box
 * @property {string} id
 * @property {string} kind
 * @property {string} [caption] Shown instead of the kind.
 * @property {string} title
 * @property {string} detail
 * @property {Api.Resource[]} members The object, or the objects of a group.
 * @property {boolean} [marked] It matches the search, or is on the traced path.
 * @property {number} [step] The first step of the trace that reaches it.
 */
/** @typedef {{left: Box, right: Box, forward?: boolean, backward?: boolean}} Link The flags are a trace's directions. */
/** @typedef {{boxes: Map<string, Box>, links: Map<string, Link>}} Graph */

const BOXES_PER_KIND = 12;
const COLUMNS = ["Outside", ...DRAWN_KINDS, "Dropped"];

/** @param {Api.Resource[]} objects @param {Set<string>} pinned The IDs of objects that must have their own box. */
export function buildGraph(objects, pinned) {
    /** @type {Graph} */
    const graph = { boxes: new Map(), links: new Map() };
    const boxOf = assignBoxes(objects, pinned);
    const gateways = objects.filter(({ kind }) => kind === "Gateway");
    for (const box of new Set(boxOf.values())) {
        graph.boxes.set(box.id, box);
        const neighbours = box.members.flatMap((object) => references(object, gateways)).flatMap((id) => boxOf.get(id) ?? []);
        for (const neighbour of new Set(neighbours)) connect(graph, box, neighbour);
    }
    return graph;
}

/** Returns the link between two boxes, adding it if necessary. @param {Graph} graph @param {Box[]} ends */
export function connect({ links }, ...ends) {
    const [left, right] = ends.sort((a, b) => COLUMNS.indexOf(a.kind) - COLUMNS.indexOf(b.kind) || a.id.localeCompare(b.id));
    const key = `${left.id} ${right.id}`;
    const link = links.get(key) ?? { left, right };
    links.set(key, link);
    return link;
}

/** The box of each object, by ID. @param {Api.Resource[]} objects @param {Set<string>} pinned */
function assignBoxes(objects, pinned) {
    const networks = new Set(objects.filter((it) => pinned.has(objectId(it))).map(({ spec }) => spec.network));
    /** @param {Api.Resource} it */
    const isPinned = (it) => pinned.has(objectId(it)) || (it.kind === "Network" && networks.has(it.name));
    /** @type {Map<string, Box>} */
    const boxOf = new Map();
    for (const kind of DRAWN_KINDS) {
        // Endpoints are grouped by their network's box; each other kind is one family.
        /** @type {Map<string, Api.Resource[]>} */
        const families = new Map();
        const ofKind = objects.filter((it) => it.kind === kind);
        for (const object of ofKind) {
            const key = `${kind}s:${boxOf.get(`Network/${object.spec.network}`)?.id ?? ""}`;
            if (!families.has(key)) families.set(key, []);
            families.get(key)?.push(object);
        }
        const share = ofKind.length > BOXES_PER_KIND ? BOXES_PER_KIND / families.size : Infinity;
        for (const [id, family] of families) {
            // The first few networks show some structure; the first few of many endpoints would not.
            const shown = kind === "Endpoint" && family.length > share ? 0 : share;
            const rest = family.slice(shown).filter((it) => !isPinned(it));
            const grouped = new Set(rest.length > 1 ? rest : []);
            const group = groupBox(id, kind, rest, family.length);
            for (const object of family) boxOf.set(objectId(object), grouped.has(object) ? group : objectBox(object));
        }
    }
    return boxOf;
}

/** @type {(object: Api.Resource) => Box} */
function objectBox(object) {
    return { id: objectId(object), kind: object.kind, title: object.name, detail: summary(object), members: [object] };
}

/** @type {(id: string, kind: string, members: Api.Resource[], total: number) => Box} */
function groupBox(id, kind, members, total) {
    const problems = members.filter(hasProblem).length;
    const title = `${number(members.length)} ${members.length < total ? "more" : "in a group"}`;
    return { id, kind, members, title, detail: `${number(problems)} with problems` };
}
