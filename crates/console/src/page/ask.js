// @ts-check
// Calls the broker's API, and polls it while the page is visible.

import { useEffect, useRef, useState } from './vendor/preact.js';

/** Sends a request to `/api/v1/PATH` without its empty parameters. Returns the body, or throws the API's error. */
async function send(path, parameters, options) {
  const url = new URL(`/api/v1/${path}`, location.origin);
  for (const [name, value] of Object.entries(parameters)) {
    if (value !== undefined && value !== '') url.searchParams.set(name, String(value));
  }
  const response = await fetch(url, options);
  const text = await response.text();
  if (response.ok) return text;
  let reason;
  try {
    reason = JSON.parse(text).error;
  } catch {
    reason = text.trim();
  }
  throw new Error(reason || `the broker returned HTTP status ${response.status}`, { cause: response.status });
}

export const askText = (path, parameters) => send(path, parameters, {});

/**
 * Returns the JSON of a GET request.
 * @param {string} path
 * @param {Record<string, string | number | boolean | undefined>} [parameters]
 * @param {AbortSignal} [signal]
 */
export async function ask(path, parameters = {}, signal) {
  return JSON.parse(await send(path, parameters, { signal }));
}

/**
 * Sends a change request.
 * @param {'POST' | 'PATCH' | 'DELETE'} method
 * @param {string} path
 * @param {object} [body]
 */
export async function change(method, path, body, parameters = {}) {
  const sent = body && { headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) };
  return JSON.parse(await send(path, parameters, { method, ...sent }));
}

/**
 * The newest answer, asked for every so many seconds while the page is seen, and at once by `again`. After an error the last answer
 * stays.
 * @param {string} path
 * @param {Record<string, string | number | boolean | undefined>} [parameters]
 * @param {number} [seconds]
 * @returns {{ answer?: any, error?: string, isForbidden?: boolean, again: () => Promise<void> }}
 */
export function useAnswer(path, parameters = {}, seconds = 5) {
  const asked = JSON.stringify([path, parameters]);
  const [known, setKnown] = useState({ path });
  const now = useRef(async () => {});
  useEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    const again = async () => {
      clearTimeout(timer);
      if (document.visibilityState === 'visible') {
        try {
          const answer = await ask(path, parameters, stop.signal);
          setKnown({ path, answer });
        } catch (error) {
          if (stop.signal.aborted) return;
          const reason = error instanceof TypeError ? 'the broker is not responding' : error.message;
          setKnown((before) => ({ ...(before.path === path ? before : { path }), error: reason, isForbidden: error.cause === 403 }));
        }
      }
      if (!stop.signal.aborted) timer = setTimeout(again, seconds * 1000);
    };
    now.current = again;
    again();
    document.addEventListener('visibilitychange', again);
    return () => {
      stop.abort();
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', again);
    };
  }, [asked, seconds]);
  // Another part of the same list takes the place of this one when it is there: what somebody is typing into stays.
  return { ...(known.path === path ? known : {}), again: () => now.current() };
}
