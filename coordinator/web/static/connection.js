// The session, API calls and the stream of this tab. Browsers allow only six connections per
// server, so a hidden tab closes its stream.

/** The stream counts as lost after three missed heartbeats. */
const SILENCE_MS = 15000;
/** Control characters, and marks that change the direction of the text after them. */
const INVISIBLE = /[\0-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;

/** Whether a member serves the page over HTTPS, where people sign in. */
export const isRemote = location.protocol === 'https:';

export const connection = {
  /** connecting, live, lost or refused. */
  state: 'connecting',
  message: '',
  /** The latest view. It stays when the connection is lost. */
  view: undefined,
  /** Aborted when the current stream ends. */
  signal: AbortSignal.abort(),
};

let clockOffset = 0;
let following;
let frame;

/** Returns the coordinator's time, because this machine's clock may be wrong. */
export const now = () => Date.now() + clockOffset;

export const printable = (text) => text.replace(INVISIBLE, '\ufffd');

/** Schedules a redraw, at most once per frame. */
export function redraw() {
  frame ??= requestAnimationFrame(() => {
    frame = undefined;
    dispatchEvent(new Event('draw'));
  });
}

/**
 * @param {string} name
 * @param {Record<string, any>} query
 * @param {RequestInit & {bearer?: string}} options
 */
export async function call(name, query, { bearer = localStorage.session, ...options } = {}) {
  const url = `/web/${name}?${new URLSearchParams(query)}`;
  const headers = { authorization: `Bearer ${bearer}` };
  const answer = await fetch(url, { ...options, headers, credentials: 'omit' }).catch(() => {
    throw new Error('Muster is not responding');
  });
  if (answer.ok) return answer;
  const { message } = await answer.json().catch(() => ({ message: answer.statusText }));
  throw Object.assign(new Error(message), { status: answer.status });
}

/** Yields the text of a response as it arrives. Safari cannot iterate over streams. */
export async function* pieces(answer) {
  const reader = answer.body.getReader();
  const decoder = new TextDecoder();
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    yield decoder.decode(piece.value, { stream: true });
  }
}

/** Exchanges the code in a login link for a session. */
export async function logIn() {
  const [, code, page] = location.hash.match(/^#\/login\/([\w.-]*)(.*)$/) ?? [];
  if (code === undefined || isRemote) return;
  history.replaceState(null, '', `#${page}`);
  try {
    const answer = await call('login', {}, { method: 'POST', bearer: code });
    localStorage.session = (await answer.json()).session;
  } catch (error) {
    set('refused', error.message);
  }
}

function set(state, message = '') {
  Object.assign(connection, { state, message });
  redraw();
}

/** Keeps `connection.view` up to date for a query, replacing the previous stream. */
export async function follow(query) {
  following?.abort();
  following = new AbortController();
  const { signal } = following;
  if (!localStorage.session) {
    if (isRemote) return set('refused');
    // Login links use 127.0.0.1, and each host name has its own storage.
    if (location.hostname === 'localhost' && !connection.message) location.hostname = '127.0.0.1';
    return set('refused', connection.message || 'Run `muster web` to log in.');
  }
  let pause = 0;
  while (!signal.aborted && !document.hidden) {
    try {
      await read(query, signal);
      pause = 50;
    } catch (error) {
      if (signal.aborted) return;
      if ([401, 403].includes(error.status)) return set('refused', error.message);
      pause = connection.state === 'lost' ? Math.min(pause + 250, 3000) : 250;
      set('lost', error.status ? error.message : 'Muster is not responding');
    }
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

async function read(query, outer) {
  const stream = new AbortController();
  const signal = AbortSignal.any([outer, stream.signal]);
  const watchdog = () => setTimeout(() => stream.abort(), SILENCE_MS);
  const view = {};
  let timer = watchdog();
  let rest = '';
  try {
    for await (const text of pieces(await call('stream', query, { signal }))) {
      signal.throwIfAborted();
      clearTimeout(timer);
      timer = watchdog();
      const lines = (rest + text).split('\n');
      rest = lines.pop();
      for (const line of lines) Object.assign(view, JSON.parse(printable(line)));
      if (!view.user || !lines.length) continue;
      clockOffset = view.now - Date.now();
      Object.assign(connection, { view, signal });
      set('live');
    }
  } finally {
    clearTimeout(timer);
    stream.abort();
  }
}
