// @ts-check
// Saves records to a file, and copies text to the clipboard.

import { askText } from './ask.js';
import { html, useRef, useState } from './vendor/preact.js';

/** Limits the length of a request's URL. */
const OFFSETS_MAX = 200;

/**
 * The stored records in offset order, as lines for `drave produce --input json`. The lines are not
 * parsed, because JavaScript rounds large integers.
 */
export async function storedLines(topic, records) {
  let rest = records.toSorted((a, b) => a.partition - b.partition || a.offset - b.offset);
  const parts = [];
  while (rest.length > 0) {
    const [{ partition }] = rest;
    const offsets = rest.slice(0, OFFSETS_MAX).filter((it) => it.partition === partition).map((it) => it.offset);
    const lines = await askText(`topics/${encodeURIComponent(topic)}/export`, { partition, offsets: offsets.join() });
    if (!lines.startsWith('{') || !lines.endsWith('}\n')) throw new Error('the response does not consist of records');
    parts.push(lines);
    rest = rest.slice(lines.split('\n').length - 1);
  }
  return parts;
}

/** Saves all of the records, or none. */
export async function save(topic, records) {
  const link = document.createElement('a');
  link.href = URL.createObjectURL(new Blob(await storedLines(topic, records), { type: 'application/x-ndjson' }));
  link.download = `${topic}.ndjson`;
  link.click();
  URL.revokeObjectURL(link.href);
}

/** Browsers offer `navigator.clipboard` only with HTTPS or on localhost. */
async function copy(text, button) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const write = (event) => {
    event.clipboardData.setData('text/plain', text);
    event.preventDefault();
  };
  document.addEventListener('copy', write);
  // Some browsers run the command only if there is a selection.
  getSelection().selectAllChildren(button.parentElement);
  const isCopied = document.execCommand('copy');
  getSelection().removeAllRanges();
  document.removeEventListener('copy', write);
  if (!isCopied) throw new Error('the browser refused access to the clipboard');
}

/** A button that copies the result of `load`. */
export function Copy({ what, load }) {
  const [status, setStatus] = useState('');
  // Browsers allow copying only shortly after a click. After a slow load, the second click works.
  const text = useRef(null);
  const click = async ({ target }) => {
    try {
      text.current ??= await load();
      await copy(text.current, target);
      setStatus('Copied');
    } catch (error) {
      setStatus(`Not copied: ${error.message}`);
    }
  };
  return html`<button class="plain" onClick=${click} onBlur=${() => setStatus('')}>Copy ${what}</button><span role="status">${status}</span>`;
}
