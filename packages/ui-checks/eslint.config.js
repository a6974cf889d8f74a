import js from "@eslint/js";

export default [
  js.configs.recommended,
  {
    rules: {
      "no-undef": "off", // tsc reports these, and knows the browser's globals
      curly: ["error", "multi-line"],
      eqeqeq: "error",
      "max-len": ["error", 100], // Prettier does not wrap comments and strings
      "no-multi-assign": "error",
      "no-nested-ternary": "error",
      "prefer-const": "error",
    },
  },
];
