import js from "@eslint/js";
import globals from "globals";

const HTML_PARSERS = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "createContextualFragment"];

export default [
    { ignores: ["assets/vendor"] },
    js.configs.recommended,
    {
        rules: {
            eqeqeq: "error",
            "prefer-const": "error",
            "no-shadow": "error",
            "no-restricted-properties": ["error", ...HTML_PARSERS.map((property) => ({ property, message: "Use dom.js." }))],
        },
    },
    { files: ["assets/**"], languageOptions: { globals: { ...globals.browser, dagre: "readonly", Diff: "readonly" } } },
    { files: ["tests/**"], languageOptions: { globals: globals.node } },
];
