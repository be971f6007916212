// Action buttons, their confirmation dialog and their error messages.
import { html } from './vendor/lit-html.js';
import { call, redraw } from './connection.js';
import { sentence } from './format.js';
import { route, pageOf, submitAgain } from './route.js';

let open;

export function showError(title, error) {
  open = { title, text: error.message };
  redraw();
}

/** Shows a dialog with a `title` and a `text`, whose button with the `label` calls `act`. */
export function askToConfirm(question) {
  open = question;
  redraw();
}

/** Saves data as a file. Its type is one that the browser never shows on this origin. */
export function saveBlob(data, download) {
  const href = URL.createObjectURL(new Blob([data], { type: 'application/octet-stream' }));
  Object.assign(document.createElement('a'), { href, download }).click();
  URL.revokeObjectURL(href);
}

export async function perform(action, object, options) {
  const { kind = '', namespace = '', name, uid = '' } = object;
  try {
    await call('action', { action, kind, namespace, name, uid, ...options }, { method: 'POST' });
    if (action === 'delete' && `#${route().path}` === pageOf(object)) location.hash = '#/';
  } catch (error) {
    showError(`Cannot ${action === 'delete' ? 'delete' : 'update'} "${name}"`, error);
  }
}

/**
 * A button for the action of the same name. With `loss`, it shows that text and asks for
 * confirmation. `findLoss` returns a further sentence, which is added when it arrives.
 */
export function button(label, object, { loss, findLoss, ...options } = {}) {
  const act = () => perform(label.toLowerCase(), object, options);
  const ask = async () => {
    const question = { title: `${label} "${object.name}"?`, text: loss, label, act };
    askToConfirm(question);
    if (!findLoss) return;
    question.text = `${loss} ${await findLoss(object)}`.trim();
    redraw();
  };
  return html`<button class=${loss ? 'danger' : ''} @click=${loss ? ask : act}>
    ${label + (loss ? '…' : '')}
  </button>`;
}

export const deleteButton = (object, loss, findLoss) =>
  object.verbs.includes('delete') ? button('Delete', object, { loss, findLoss }) : null;

/** Names the files that only the nodes of a job have. */
async function lostOutputs({ kind, namespace, name }) {
  const unknown = 'Any output files on its nodes are deleted too.';
  try {
    const { count, summary, onlyCopies, missing, warnings } = await (
      await call('outputs', { kind, namespace, name, deletion: true })
    ).json();
    const names = onlyCopies.slice(0, 5).join(', ') + (onlyCopies.length > 5 ? ' and more' : '');
    const copies = names && `The only copies of ${names} are deleted too. `;
    const isPartial = missing || warnings.length;
    if (!count) return copies + (isPartial ? unknown : '');
    const more = isPartial ? ', and any on unreachable nodes' : '';
    return `${copies}Its output files are deleted too: ${summary}${more}.`;
  } catch {
    return unknown;
  }
}

export const againButton = (object, label = 'Clone') =>
  object.verbs.includes('create')
    ? html`<a class="button" href=${submitAgain(object)}>${label}</a>`
    : null;

export const hasEnded = (job) => ['Succeeded', 'Failed'].includes(job.phase);

export function jobButtons(job) {
  if (job.phase === 'Deleting') return null;
  const maySuspend = job.verbs.includes('patch') && !hasEnded(job) && job.kind !== 'Pod';
  return [
    maySuspend ? button(job.phase === 'Suspended' ? 'Resume' : 'Suspend', job) : null,
    deleteButton(
      job,
      hasEnded(job)
        ? 'Its logs are deleted with it.'
        : 'Its ranks are stopped, and its logs are deleted.',
      lostOutputs,
    ),
  ];
}

export function dialog() {
  if (!open) return null;
  const { title, text, label, act } = open;
  const close = () => {
    // Closing the dialog restores the focus.
    document.querySelector('dialog').close();
    open = undefined;
    redraw();
  };
  const confirm = () => {
    close();
    act();
  };
  return html`<dialog aria-labelledby="question" @cancel=${close}>
    <h2 id="question">${title}</h2>
    <p>${sentence(text)}</p>
    <div class="actions">
      <button @click=${close}>${act ? 'Cancel' : 'Close'}</button>
      ${act && html`<button class="danger" @click=${confirm}>${label}</button>`}
    </div>
  </dialog>`;
}
