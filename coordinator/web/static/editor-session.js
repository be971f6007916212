// The state of the open editor: its draft, the history for undo, and what the coordinator has
// found in it.
import { call, printable, redraw } from './connection.js';
import { draftKey, storeDraft, storedDraft } from './drafts.js';
import { Refusal, emptyDraft, stepsOf, withoutReservedNames } from './editor-document.js';
import { age } from './format.js';
import { parseExactly } from './json-tree.js';
import { post } from './upload.js';

/**
 * @typedef {import('./editor-document.js').Draft} Draft
 * @typedef {import('./drafts.js').Source} Source
 *
 * @typedef {object} Problem
 * @property {'error' | 'incomplete' | 'warning'} severity
 * @property {string | null} step
 * @property {string} field
 * @property {string} message
 *
 * @typedef {object} Notice
 * @property {string} text
 * @property {'Failed' | 'Waiting' | 'Succeeded'} look
 * @property {{label: string, act: () => void}[]} [actions]
 */

const PAUSE_MS = 300;
const RETRY_MS = 3000;
const MAX_UNDO = 200;

export class Session {
  /** @type {Draft | undefined} Missing until it has been loaded. */
  draft;
  /** @type {Draft | undefined} The draft as it was opened. Missing for a restored one. */
  original;
  /** @type {import('./editor-document.js').EditorStep[]} */
  steps = [];
  /** @type {string | undefined} */
  selected;
  /** @type {Problem[]} */
  problems = [];
  /** @type {'checking' | 'checked' | 'unchecked'} */
  checkState = 'checking';
  /** @type {Notice | undefined} */
  notice;
  /** @type {Draft[]} */
  past = [];
  /** @type {Draft[]} */
  future = [];
  /** Whether a reload would lose changes. */
  hasUnstoredChanges = false;
  /** @type {string | undefined} The field whose changes are undone together. */
  #lastField;
  #timer;

  /**
   * @param {{name?: string}} user
   * @param {Source} source
   */
  constructor(user, source) {
    this.source = source;
    this.key = draftKey(user, source);
    const stored = storedDraft(this.key);
    if (!stored) {
      this.load();
      return;
    }
    this.#adopt(stored.text);
    const actions = [{ label: 'Discard', act: () => this.load() }];
    this.say(`This is your unsaved draft from ${age(stored.changed)} ago.`, 'Waiting', actions);
  }

  /** Opens the source. If that replaces a draft, undo brings it back. */
  async load() {
    try {
      const answer = this.source.kind && (await call('draft', this.source));
      const draft = answer ? parseExactly(await answer.text()) : emptyDraft();
      this.original = draft;
      this.notice = undefined;
      this.#replace(draft);
    } catch (error) {
      this.say(error.message, 'Failed', [{ label: 'Try again', act: () => this.load() }]);
    }
  }

  /**
   * @param {string} text
   * @param {Notice['look']} [look]
   * @param {Notice['actions']} [actions]
   */
  say(text, look = 'Failed', actions = []) {
    this.notice = { text: printable(text), look, actions };
    redraw();
  }

  /** @param {string | undefined} path */
  select(path) {
    this.selected = path;
    this.#lastField = undefined;
    redraw();
  }

  /**
   * Applies a change, or shows why it is refused.
   * @param {(draft: Draft) => Draft} change
   * @param {string} [field] Consecutive changes of one field are undone together.
   * @returns {boolean} Whether it was applied.
   */
  change(change, field) {
    let draft;
    try {
      draft = change(this.draft);
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      this.say(error.message);
      return false;
    }
    this.notice = undefined;
    if (draft !== this.draft) this.#replace(withoutReservedNames(draft), field);
    redraw();
    return true;
  }

  undo() {
    this.#travel(this.past, this.future);
  }

  redo() {
    this.#travel(this.future, this.past);
  }

  /** Takes over what another tab has stored under the same key. */
  followOtherTab() {
    const stored = storedDraft(this.key);
    if (!stored) return;
    this.#adopt(stored.text);
    this.say('Another tab has changed this draft. Undo returns to what you had here.', 'Waiting');
  }

  /** Writes the draft to the browser's storage, if it has changed. */
  store() {
    if (!this.hasUnstoredChanges) return;
    if (this.draft === this.original) {
      this.forget();
      return;
    }
    const summary = { source: this.source, title: this.draft.name, changed: Date.now() };
    this.hasUnstoredChanges = !storeDraft(this.key, summary, JSON.stringify(this.draft));
    if (this.hasUnstoredChanges) {
      this.say(
        'The browser has no room for this draft, so a reload would lose it. Save or download it, or discard other drafts on the Pipelines page.',
      );
    }
  }

  /** Removes the draft from the browser's storage. */
  forget() {
    this.hasUnstoredChanges = false;
    localStorage.removeItem(this.key);
  }

  close() {
    clearTimeout(this.#timer);
    this.store();
  }

  /**
   * @param {string} operation
   * @param {Partial<Draft>} [overrides]
   */
  send(operation, overrides) {
    this.store();
    return post(operation, this.source.namespace, JSON.stringify({ ...this.draft, ...overrides }));
  }

  /** @param {Problem[]} problems */
  report(problems) {
    this.problems = problems.map((one) => ({ ...one, message: printable(one.message) }));
    this.checkState = 'checked';
    redraw();
  }

  /** @param {string} text */
  #adopt(text) {
    this.#replace(parseExactly(text));
    this.hasUnstoredChanges = false;
  }

  /**
   * @param {Draft} draft
   * @param {string} [field]
   */
  #replace(draft, field) {
    if (this.draft && (!field || field !== this.#lastField)) {
      this.past = [...this.past.slice(1 - MAX_UNDO), this.draft];
    }
    this.future = [];
    this.#lastField = field;
    this.#show(draft);
  }

  /**
   * @param {Draft[]} from
   * @param {Draft[]} to
   */
  #travel(from, to) {
    if (!from.length) return;
    to.push(this.draft);
    this.#lastField = undefined;
    this.notice = undefined;
    this.#show(from.pop());
  }

  /** @param {Draft} draft */
  #show(draft) {
    this.hasUnstoredChanges = Boolean(this.draft);
    this.draft = draft;
    this.steps = stepsOf(draft);
    this.checkState = 'checking';
    this.#checkAfter(PAUSE_MS);
    redraw();
  }

  /** @param {number} delay */
  #checkAfter(delay) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#check(), delay);
  }

  async #check() {
    const { draft } = this;
    try {
      const { problems } = await this.send('check');
      if (draft === this.draft) this.report(problems);
    } catch (error) {
      if (draft !== this.draft) return;
      this.report([{ severity: 'warning', step: null, field: '', message: error.message }]);
      this.checkState = 'unchecked';
      const isTemporary = !error.status || error.status >= 500;
      if (isTemporary && location.hash.startsWith('#/editor')) this.#checkAfter(RETRY_MS);
    }
  }
}
