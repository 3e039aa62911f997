// Label selectors, and the policies and chains that select an endpoint.

const DEFAULT_PRIORITY = 1000;

/** A map, because a label may be named like an inherited property. @type {(endpoint: Api.Resource) => Map<string, string>} */
export const labelsOf = ({ spec }) => new Map(Object.entries(spec.labels ?? {}));

/** @param {Api.Resource} policy @returns {number} */
export const priority = ({ spec }) => spec.priority ?? DEFAULT_PRIORITY;

/**
 * The objects of a kind that apply to an endpoint, in evaluation order. Names compare by code point, as in the daemon.
 * @param {Api.Resource[]} objects @param {string} kind @param {Api.Resource} endpoint
 */
export function applying(objects, kind, endpoint) {
    const labels = labelsOf(endpoint);
    return objects
        .filter((it) => it.kind === kind && selects(it.spec.appliesTo, labels))
        .sort((a, b) => Number(!a.spec.protected) - Number(!b.spec.protected) || priority(b) - priority(a) || (a.name < b.name ? -1 : 1));
}

/** @param {Api.Selector} selector @param {Map<string, string>} labels */
export function selects({ matchLabels = {}, matchExpressions = [] }, labels) {
    return Object.entries(matchLabels).every(([key, value]) => labels.get(key) === value) &&
        matchExpressions.every(({ key, operator, values = [] }) => {
            const listed = values.some((value) => value === labels.get(key));
            return { In: listed, NotIn: !listed, Exists: labels.has(key), DoesNotExist: !labels.has(key) }[operator];
        });
}
