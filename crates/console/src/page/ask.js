// @ts-check
// Calls the broker's API, and polls it while the page is visible.

import { useEffect, useRef, useState } from './vendor/preact.js';

/**
 * What `/api/v1/PATH` answers.
 * @param {string} path
 * @param {Record<string, string | number | boolean | undefined>} [parameters] those that are empty are left out
 * @param {AbortSignal} [signal]
 */
export async function ask(path, parameters = {}, signal) {
  const url = new URL(`/api/v1/${path}`, location.origin);
  for (const [name, value] of Object.entries(parameters)) {
    if (value !== undefined && value !== '') url.searchParams.set(name, String(value));
  }
  return answerOf(await fetch(url, { signal }));
}

/**
 * Has `/api/v1/PATH` change something.
 * @param {'POST' | 'PATCH' | 'DELETE'} method
 * @param {string} path
 * @param {object} [body]
 */
export async function change(method, path, body) {
  const sent = body && { headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) };
  return answerOf(await fetch(new URL(`/api/v1/${path}`, location.origin), { method, ...sent }));
}

async function answerOf(response) {
  const text = await response.text();
  let answer;
  try {
    answer = JSON.parse(text);
  } catch {
    answer = { error: text.trim() };
  }
  if (!response.ok) throw new Error(answer.error || `the broker returned HTTP status ${response.status}`);
  return answer;
}

/**
 * The newest answer, asked for every so many seconds while the page is seen, and at once by `again`. After an error the last answer
 * stays.
 * @param {string} path
 * @param {Record<string, string | number | boolean | undefined>} [parameters]
 * @param {number} [seconds]
 * @returns {{ answer?: any, error?: string, again: () => Promise<void> }}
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
          setKnown((before) => ({ ...(before.path === path ? before : { path }), error: reason }));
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
