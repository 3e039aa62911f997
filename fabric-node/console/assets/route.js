// The state in the URL's fragment, as `#/flows?domain=shop&port=80`.

/** @typedef {Record<string, string>} Params */

export function currentRoute() {
    const [view, search] = location.hash.slice("#/".length).split("?");
    return { view, params: Object.fromEntries(new URLSearchParams(search)) };
}

/** A query string without the empty parameters. @param {Params} params */
export function queryString(params) {
    const search = new URLSearchParams(Object.entries(params).filter(([, value]) => value)).toString();
    return search && `?${search}`;
}

/** The URL of a view, by default of the current domain. @param {string} view @param {Params} params */
export function href(view, params = {}) {
    return `#/${view}${queryString({ domain: currentRoute().params.domain, ...params })}`;
}

/** Stores parameters in the URL without reloading the view. @param {Params} changes */
export function remember(changes) {
    const { view, params } = currentRoute();
    history.replaceState(null, "", href(view, { ...params, ...changes }));
}
