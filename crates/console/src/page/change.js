// @ts-check
// Forms for the changes that `console.allow` enables.

import { Problem } from './parts.js';
import { html, useState } from './vendor/preact.js';

/** The notice of a console whose `console.allow` is empty. */
export const ReadOnly = ({ broker }) => html`<details class="change read-only">
  <summary>This console is read-only</summary>
  <p>
    To enable changes, set <code>console.allow</code> on broker ${broker} and restart the broker. For example,${' '}
    <code>DRAVE_CONSOLE_ALLOW=produce,topics,configs,offsets,reassignments</code> enables all changes. ACLs still apply.
  </p>
</details>`;

/** Whether `console.allow` enables this kind of change. */
export const allows = (known, what) => Boolean(known.answer?.allows?.includes(what));

export const Field = ({ label, ...rest }) => html`<label>${label}<input autocomplete="off" ...${rest} /></label>`;

/** A number that was typed, or nothing. */
export const typed = (text) => (text === '' ? undefined : Number(text));

/** The second click of a double click would send the form that the first one has cleared. */
function ignoreRepeat(event) {
  if (event.detail > 1) event.preventDefault();
}

/**
 * A form behind its title. `send` gets the fields. If it returns a message, the form is cleared.
 * `after` follows the button.
 */
export function Change({ title, button, danger = false, send, after, children }) {
  const [state, setState] = useState({});
  const submit = async (event) => {
    event.preventDefault();
    if (state.busy) return;
    const form = event.target;
    setState({ busy: true });
    try {
      const said = await send(Object.fromEntries(new FormData(form, event.submitter)));
      if (said) form.reset();
      setState({ said });
    } catch (error) {
      setState({ problem: error.message });
    }
  };
  return html`<details class="change">
    <summary>${title}</summary>
    <form class="search" onSubmit=${submit}>
      ${children}
      <button class=${danger ? 'danger' : ''} aria-disabled=${state.busy} onClick=${ignoreRepeat}>${button}</button>
      ${after}
    </form>
    <${Problem} text=${state.problem} />
    <p class="quiet" role="status">${state.said}</p>
  </details>`;
}

/** Sets or resets one setting: `send` gets an object with it. */
export const ChangeSetting = ({ send }) => html`<${Change}
  title="Alter a config"
  button="Set"
  send=${async ({ name, value }) => {
    await send({ [name.trim()]: value === '' ? null : value });
    return value === '' ? `Reset ${name} to its default.` : `Set ${name} to ${value}.`;
  }}
>
  <${Field} label="Config" name="name" required placeholder="retention.ms" />
  <${Field} label="Value (empty for the default)" name="value" />
<//>`;
