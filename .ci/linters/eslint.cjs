// CommonJS, because only `require` finds packages outside the checkout, through NODE_PATH.
const js = require("@eslint/js");
const globals = require("globals");

const dashboard = ["src/http/ui/**"];

module.exports = [
  js.configs.recommended,
  { rules: { eqeqeq: ["error", "smart"], "no-var": "error", "prefer-const": "error" } },
  { files: dashboard, languageOptions: { globals: globals.browser } },
  { ignores: dashboard, languageOptions: { globals: globals.nodeBuiltin } },
];
