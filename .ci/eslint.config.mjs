// For the ring page and tests. `.ci/run scripts` copies this file to where it installs the tools.
import js from "@eslint/js";

// tsc reports undefined names, and knows those of the browser.
export default [js.configs.recommended, { rules: { "no-undef": "off", eqeqeq: "error", "prefer-const": "error" } }];
