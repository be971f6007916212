// The sign-in page. `account.js` loads it and its style sheet when somebody has to sign in.
import { html } from './vendor/lit-html.js';
import { INVITATION, RETURN_PATH, loadOptions, needsSession, options } from './account.js';
import { showError } from './actions.js';
import { call, connection, redraw } from './connection.js';
import { sentence } from './format.js';

const state = {
  /** @type {string | undefined} The token of an invitation that is not accepted yet. */
  invitation: undefined,
  /** @type {{text: string, expires: number} | undefined} An invitation's token, until it is saved. */
  newToken: undefined,
  problem: '',
  isBusy: false,
};

/**
 * Runs a step of signing in, and shows why it has failed.
 * @param {() => Promise<void>} step
 */
async function attempt(step) {
  if (state.isBusy) return;
  Object.assign(state, { isBusy: true, problem: '' });
  redraw();
  try {
    await step();
  } catch (error) {
    state.problem = error.message;
  }
  state.isBusy = false;
  redraw();
}

/**
 * Exchanges a proof of identity for a session. Reloading drops all that an earlier user has seen.
 * @param {{token: string} | {provider: {pending: string, query: string}}} proof
 */
async function signIn(proof) {
  const request = { method: 'POST', body: JSON.stringify(proof) };
  const { session, token } = await (await call('sign-in', {}, request)).json();

  // The cookies of notebooks would keep the session that this one replaces in use.
  if (localStorage.session) await call('sign-out', {}, { method: 'POST' }).catch(() => {});
  localStorage.session = session;
  Object.assign(state, { invitation: undefined, newToken: token });
  if (!token) location.reload();
}

/** Leaves for the provider. It returns to one address only, whose storage must hold the attempt. */
async function visitProvider() {
  const { url: home } = await loadOptions();
  if (home !== location.origin) return location.assign(`${home}${RETURN_PATH}${location.hash}`);

  const { url, pending } = await (await call('provider', {})).json();
  sessionStorage.attempt = JSON.stringify({ pending, route: location.hash });
  location.assign(url);
}

/** @param {string} query What the provider has added to the address. */
async function returnFromProvider(query) {
  const { pending, route = '' } = JSON.parse(sessionStorage.attempt ?? '{}');
  sessionStorage.removeItem('attempt');
  history.replaceState(null, '', `/${route}`);
  if (!pending) throw new Error('This sign-in was not started in this tab. Sign in again.');
  await signIn({ provider: { pending, query } });
}

/** Takes an invitation or the provider's answer out of the address, and acts on it. */
export async function readAddress() {
  const invitation = location.hash.match(INVITATION)?.[1];
  if (invitation !== undefined) {
    Object.assign(state, { invitation, problem: '' });
    history.replaceState(null, '', '/#/');
  }

  if (location.pathname === RETURN_PATH) {
    const query = location.search.slice(1);
    history.replaceState(null, '', `/${location.hash}`);
    await attempt(query ? () => returnFromProvider(query) : visitProvider);
    // A stale answer, as after the Back button, must not hide the page from a signed-in user.
    if (state.problem && localStorage.session)
      showError('Sign-in failed', new Error(state.problem));
  }
}

/** @param {SubmitEvent} event */
function submitToken(event) {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const text = String(new FormData(form).get('token')).trim();
  attempt(() => signIn({ token: text.match(INVITATION)?.[1] ?? text }));
}

function choices() {
  const provider = options?.provider;
  const providerButton = html`<button class="primary" @click=${() => attempt(visitProvider)}>
      Sign in with ${provider}
    </button>
    <p class="divider">or</p>`;
  return html`${provider ? providerButton : null}
    <form @submit=${submitToken}>
      <label for="token">Token or invitation</label>
      <input id="token" name="token" type="password" autocomplete="current-password" required />
      <button class=${provider ? '' : 'primary'}>Sign in${provider && ' with a token'}</button>
    </form>
    <p><small>An admin of the cluster can invite you, or give you a token.</small></p>`;
}

/** A click is required, because mail scanners open links. */
function invitationOffer() {
  const accept = () => attempt(() => signIn({ token: state.invitation }));
  return html`<p>
      The invitation works once. It signs this browser
      in${localStorage.session && ' in place of the current user'}, and gives you a token of your
      own.
    </p>
    <button class="primary" @click=${accept}>Accept the invitation</button>`;
}

function newToken() {
  const { text, expires } = state.newToken;
  const date = new Date(expires).toLocaleDateString('en', { dateStyle: 'long' });
  return html`<p>
      It is shown only now. Keep it in your password manager: it signs you in here again, and on the
      command line.
    </p>
    <pre id="new-token">${text}</pre>
    <button @click=${() => navigator.clipboard.writeText(text)}>Copy token</button>
    <p id="expiry">It expires on ${date}. Ask an admin for a new invitation then.</p>
    <p>On your machine, run this command, paste the token, and press Enter and Ctrl-D:</p>
    <pre>muster login ${location.origin} --token-file -</pre>
    <button class="primary" @click=${() => location.reload()}>Continue</button>`;
}

/**
 * @param {string} title
 * @param {unknown} content
 * @param {string} problem
 */
function card(title, content, problem) {
  document.title = `${title} · Muster`;
  return html`<main class="sign-in" tabindex="-1" aria-busy=${state.isBusy}>
    <b>muster</b>
    <h1>${title}</h1>
    <p class="lead">${location.host}</p>
    ${problem ? html`<p class="problem" role="alert">${sentence(problem)}</p>` : null}
    <fieldset ?disabled=${state.isBusy}>${content}</fieldset>
  </main>`;
}

/** Returns what is shown in place of the whole page, or nothing if the user is signed in. */
export function page() {
  if (state.newToken) return card('Save your token', newToken(), '');
  if (state.invitation) return card('Invitation', invitationOffer(), state.problem);
  if (!needsSession()) return null;
  return card('Sign in', choices(), state.problem || connection.message);
}

/** Returns whether reloading the page would lose an invitation or its token. */
export const holdsSecret = () => Boolean(state.newToken || state.invitation);
