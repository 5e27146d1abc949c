// Rules for the console's page and for what tries it in a browser.
import js from '@eslint/js';
import globals from 'globals';

export default [
  js.configs.recommended,
  { files: ['page/**'], languageOptions: { globals: globals.browser } },
  { files: ['*.js'], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  { rules: { eqeqeq: 'error', 'no-var': 'error', 'prefer-const': 'error' } },
  { ignores: ['page/vendor/**', 'node_modules/**'] },
];
