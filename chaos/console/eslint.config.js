// ESLint runs in the repository's root, so the paths are relative to it.

import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["chaos/console/generated"] },
  js.configs.recommended,
  { languageOptions: { globals: globals.browser }, rules: { eqeqeq: "error", "prefer-const": "error" } },
  { files: ["chaos/console/**", "chaos/applications/**"], languageOptions: { globals: globals.node } },
];
