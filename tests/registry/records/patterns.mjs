// Compares drave's verdicts on generated JSON Schema patterns with Node's.
// usage: patterns.mjs PATTERNS SEED, as a checker of oracle.rs
//
// JSON Schema asks for the flag `u`. A pattern that is valid only without that flag is compared
// without it, on texts that have no surrogate pairs. drave may refuse to check a pattern only if it
// has lookaround or a backreference.

import { createInterface } from 'node:readline';

const TEXTS_PER_PATTERN = 12;
const DIFFERENCES_SHOWN_MAX = 20;
const LETTERS = [...'aabbcAZ019_-- .,&~^$]{}/\\<\n\r\t\v\0\b\x01\x85\xa0\u2028\u180e\ufeffé٣ſ😀'];
const LITERALS = [...'aabbcAZ01_- ,&~/<#é٣😀'];
const ESCAPES = String.raw`\d \D \w \W \s \S \t \n \r \v \f \0 \cA \cj \x41 \u00e9 \u2028 \. \\ \/ \^ \$ \] \{ \}`.split(' ');
const UNICODE_ESCAPES = String.raw`\u{1F600} \uD83D\uDE00 \p{L} \P{L} \p{Nd} \p{Lu} \p{Script=Latin}`.split(' ');
const LEGACY_ESCAPES = String.raw`\- \_ \< \> \& \~ \# \, \é`.split(' ');
const RANGES = String.raw`a-c A-Z 0-9 \x20-\x7e \0-\x1f à-ÿ +-- --/ &-~ [-a`.split(' ');
const QUANTIFIERS = ['*', '+', '?', '*?', '+?', '??', '{2}', '{0,2}', '{1,}', '{1,2}?', '{0}'];
const UNSUPPORTED = /\(\?<?[=!]|\\[1-9]/;

let state = Number(process.argv[3]) >>> 0;
/** A number from 0 to `count` - 1, by the Mulberry32 generator. */
function below(count) {
  state = (state + 0x6d2b79f5) >>> 0;
  let mixed = Math.imul(state ^ (state >>> 15), state | 1);
  mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
  return ((mixed ^ (mixed >>> 14)) >>> 0) % count;
}
const pick = (items) => items[below(items.length)];
const several = (countMax, make) => Array.from({ length: below(countMax + 1) }, make).join('');

function generate(isUnicode) {
  const literal = () => pick(isUnicode ? LITERALS : LITERALS.slice(0, -1));
  const escape = () => pick(below(3) ? ESCAPES : isUnicode ? UNICODE_ESCAPES : LEGACY_ESCAPES);
  const member = () => pick([literal, escape, () => pick(RANGES), () => pick([...'-[^&~.$', '\\b', '&&', '--', '[:alpha:'])])();
  const set = () => `[${pick(['', '', '^'])}${several(3, member)}]`;
  const stray = () => pick(isUnicode ? ['.'] : ['.', '{', '}', ']', '{,2}', '{x}']);
  const group = (depth) => `(${pick(below(30) ? ['', '?:', `?<n${below(1e6)}>`] : ['?=', '?!', '?<='])}${choice(depth - 1)})`;
  const atom = (depth) => pick([literal, literal, escape, set, set, stray, depth ? group : literal])(depth);
  const term = (depth) => (below(8) ? atom(depth) + (below(3) ? '' : pick(QUANTIFIERS)) : pick(['^', '$', '\\b', '\\B']));
  const choice = (depth) => term(depth) + several(1, () => term(depth)) + (below(5) ? '' : `|${several(2, () => term(depth))}`);
  return below(3) ? choice(2) : `^(?:${choice(2)})$`;
}

const responses = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
async function call(request) {
  process.stdout.write(`${JSON.stringify(request)}\n`);
  return JSON.parse((await responses.next()).value);
}

const counts = { patterns: 0, unsupported: 0, verdicts: 0, matches: 0, differences: 0 };
function differ(details) {
  counts.differences += 1;
  if (counts.differences <= DIFFERENCES_SHOWN_MAX) console.error(JSON.stringify(details));
}

/** V8 also tries to match within a surrogate pair, which ECMA-262 does not. */
const matches = (regex, text) =>
  regex.unicode ? new RegExp(`^[^]*?(?:${regex.source})`, 'u').test(text) : regex.test(text);

async function compare(pattern, regex) {
  counts.patterns += 1;
  const parsed = await call({ parse: { kind: 'JSON', text: JSON.stringify({ pattern }), imports: [] } });
  if (parsed.error) return differ({ pattern, ...parsed });
  const letters = [...LETTERS, ...pattern].filter((it) => regex.unicode || it.length === 1);
  for (let count = 0; count < TEXTS_PER_PATTERN; count++) {
    const text = several(count % 4, () => pick(letters));
    const { error } = await call({ encode: { json: JSON.stringify(text) } });
    if (error?.includes('cannot be checked')) {
      counts.unsupported += 1;
      return UNSUPPORTED.test(pattern) || differ({ pattern, error });
    }
    counts.verdicts += 1;
    counts.matches += Number(!error);
    if (matches(regex, text) !== !error) return differ({ pattern, text, error });
  }
}

while (counts.patterns < Number(process.argv[2])) {
  const isUnicode = below(3) > 0;
  const pattern = generate(isUnicode);
  let regex;
  try {
    regex = new RegExp(pattern, isUnicode ? 'u' : '');
  } catch {
    continue;
  }
  await compare(pattern, regex);
}
console.error(`measured: ${Object.entries(counts).map(([name, count]) => `${count} ${name}`).join(', ')}`);
process.exit(counts.differences === 0 && counts.matches > 0 ? 0 : 1);
