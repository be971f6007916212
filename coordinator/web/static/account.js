// The user of a page that a member serves over HTTPS. On loopback, a link from `muster web` takes
// the place of all this.
import { html } from './vendor/lit-html.js';
import { askToConfirm, showError } from './actions.js';
import { call, connection, isRemote, redraw } from './connection.js';
import { heading } from './format.js';

/** The path to which the provider returns. Must match `remote.rs`. */
export const RETURN_PATH = '/sign-in';
export const INVITATION = /#\/invitation\/(\S*)$/;

/** @type {{provider: string | null, url: string} | undefined} What the sign-in page offers. */
export let options;

/** @type {typeof import('./sign-in.js') | undefined} */
let signIn;
/** @type {Promise<void> | undefined} */
let loading;
let hasLoadFailed = false;

export const needsSession = () => !localStorage.session || connection.state === 'refused';

export async function loadOptions() {
  options ??= await (await call('sign-in', {})).json();
  return options;
}

/** Loads the sign-in page, which most visits do not need. */
async function loadSignIn() {
  const link = document.createElement('link');
  const styled = new Promise((resolve) => {
    link.addEventListener('load', resolve);
    link.addEventListener('error', resolve);
  });
  document.head.append(Object.assign(link, { rel: 'stylesheet', href: '/assets/sign-in.css' }));

  try {
    [signIn] = await Promise.all([import('./sign-in.js'), styled]);
  } catch {
    hasLoadFailed = true;
  }
  redraw();
}

/** Acts on an invitation or the provider's answer in the address. */
export async function continueSignIn() {
  if (!isRemote) return;

  loadOptions().then(redraw, () => {});
  if (location.pathname === RETURN_PATH || INVITATION.test(location.hash)) {
    loading ??= loadSignIn();
    await loading;
    await signIn?.readAddress();
  }
}

/** Returns what is shown in place of the whole page, or nothing if the user is signed in. */
export function signInPage() {
  if (!isRemote) return null;
  if (signIn) return signIn.page();
  if (!loading && !needsSession()) return null;

  loading ??= loadSignIn();
  const failure = heading('Loading error', 'Reload this page to try again.');
  return html`<main tabindex="-1">${hasLoadFailed ? failure : null}</main>`;
}

/**
 * Drafts of the pipeline editor hold scripts and parameters, so they must not stay for the next
 * person at this browser.
 * @param {string} [name]
 */
function askToSignOut(name) {
  // The keys are those of drafts.js, which loads only on demand.
  const prefix = `draft ${JSON.stringify(name ?? '')} `;
  const drafts = Object.keys(localStorage).filter((key) => key.startsWith(prefix));
  if (!drafts.length) return signOut([]);
  askToConfirm({
    title: 'Sign out and discard your drafts?',
    text: 'Your unsaved drafts are listed on the Pipelines page.',
    label: 'Discard and sign out',
    act: () => signOut(drafts),
  });
}

/** @param {string[]} drafts Their keys in the storage. */
async function signOut(drafts) {
  try {
    await call('sign-out', {}, { method: 'POST' });
  } catch (error) {
    if (error.status !== 401) return showError('You are still signed in', error);
  }
  for (const key of [...drafts, 'session']) localStorage.removeItem(key);
  location.reload();
}

/**
 * Returns the button that shows who is signed in, and signs them out.
 * @param {{name?: string, roles?: string[]}} user
 */
export function account({ name, roles = [] }) {
  if (!isRemote) return null;
  return html`<button class="account" popovertarget="account">Account</button>
    <div id="account" popover>
      <h2>${name}</h2>
      <p>${roles.join(', ') || 'You have no role yet. Ask an admin to add you to a team.'}</p>
      <p>To use the command line:</p>
      <pre>muster login ${options?.url ?? location.origin}</pre>
      <button @click=${() => askToSignOut(name)}>Sign out</button>
    </div>`;
}

// Another tab has signed in or out.
addEventListener('storage', ({ key }) => {
  // The key is null if the whole storage was cleared.
  const isAboutSession = key === 'session' || key === null;
  if (isRemote && isAboutSession && !signIn?.holdsSecret()) location.reload();
});
