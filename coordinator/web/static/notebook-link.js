// Leads a signed-in browser to a notebook's own host. The gateway sends a browser that has no cookie
// there to the route /open.
import { showError } from './actions.js';
import { call, isRemote } from './connection.js';
import { route } from './route.js';

/** A browser that returns this often in a row does not keep the notebook's cookie. */
const MAX_RETURNS = 4;
const RETURN_INTERVAL_MS = 10000;

/** A tab that leaves becomes hidden, which makes the page look at its route again. */
let isLeaving = false;

/**
 * Returns a URL that works once. The server chooses its host, and refuses a foreign target.
 * @param {string} target A path of a notebook, with an optional query.
 * @returns {Promise<string>}
 */
export async function notebookUrl(target) {
  const answer = await call('open', { target }, { method: 'POST' });
  return (await answer.json()).url;
}

function countReturn() {
  const last = JSON.parse(sessionStorage.notebookReturns ?? '{}');
  const count = Date.now() - last.time < RETURN_INTERVAL_MS ? last.count + 1 : 1;
  sessionStorage.notebookReturns = JSON.stringify({ time: Date.now(), count });
  if (count > MAX_RETURNS) {
    throw new Error(
      'The notebook keeps asking you to sign in. Allow cookies for its address. If they are ' +
        'allowed, ask an admin whether all members have the same `--notebook-domain` and time.',
    );
  }
}

/** Follows the route /open. Returns whether the tab is leaving for a notebook. */
export async function returnToNotebook() {
  const { path, options } = route();
  if (!isRemote || path !== '/open' || !localStorage.session) return false;
  if (isLeaving) return true;

  isLeaving = true;
  try {
    const url = await notebookUrl(options.target ?? '');
    countReturn();
    location.replace(url);
    return true;
  } catch (error) {
    isLeaving = false;
    // The route stays, so that it is followed after the sign-in.
    if (error.status === 401) return false;
    history.replaceState(null, '', '#/notebooks');
    showError('The notebook cannot be opened', error);
    return false;
  }
}
