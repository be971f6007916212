// The editor's palette: the built-in steps, the namespace's components, and dropped files.
import { html } from './vendor/lit-html.js';
import { call, printable, redraw } from './connection.js';
import { Refusal, addStep, portsOf } from './editor-document.js';
import { readScript } from './editor-files.js';
import { COMMAND, IMPORT, scriptTemplate } from './editor-programs.js';
import { count } from './format.js';
import { entriesAt, parseExactly } from './json-tree.js';
import { chooseFiles, readPackage } from './upload.js';

/**
 * @typedef {import('./editor-session.js').Session} Session
 * @typedef {import('./editor-document.js').Template} Template
 */

const MAX_SHOWN = 60;

export class Palette {
  /** @type {Template[]} */
  #components = [];
  #search = '';
  #note = 'Loading…';

  /**
   * @param {Session} session
   * @param {() => void} onAdded
   */
  constructor(session, onAdded) {
    this.session = session;
    this.onAdded = onAdded;
    this.#load();
  }

  async #load() {
    try {
      const answer = await call('components', { namespace: this.session.source.namespace });
      const { components, isComplete } = parseExactly(await answer.text());
      this.#components.push(...components);
      this.#note = isComplete ? '' : 'Older components are left out. Drop their files to use them.';
    } catch (error) {
      this.#note = `The components cannot be listed: ${error.message}`;
    }
    redraw();
  }

  /** @param {Template} template */
  #add(template) {
    const { draft, path } = addStep(this.session.draft, template);
    this.session.change(() => draft);
    this.session.select(path);
    this.onAdded();
  }

  /** @param {File[]} files */
  async addFiles(files) {
    const failures = [];
    for (const file of files) {
      await this.#addFile(file).catch((error) => failures.push(error.message));
    }
    if (failures.length) this.session.say(failures.join(' '));
  }

  /** @param {File} file */
  async #addFile(file) {
    const { session } = this;
    if (file.name.endsWith('.py')) {
      this.#add(scriptTemplate(await readScript(file)));
      return;
    }

    const { draft, components } = await readPackage(file, session.source.namespace);
    const others = this.#components.filter((one) => one.source !== file.name);
    const added = components.map((/** @type {Template} */ one) => ({ ...one, source: file.name }));
    this.#components = [...added, ...others];
    const isOneStep = entriesAt(draft, 'pipeline', 'components').length === 1;
    if (isOneStep && added.length) {
      this.#add(added[0]);
    } else if (!session.steps.length) {
      session.change(() => draft);
    } else if (added.length) {
      session.say(
        `The palette now has ${count(added.length, 'component')} of "${file.name}".`,
        'Succeeded',
      );
    } else {
      throw new Refusal(`"${file.name}" has no component that works outside its pipeline.`);
    }
  }

  /** @param {Template} template */
  #item(template) {
    const { name, source, component, executor } = template;
    /** @param {'inputDefinitions' | 'outputDefinitions'} side */
    const names = (side) =>
      portsOf(component, side)
        .map((port) => port.name)
        .join(', ') || 'none';
    const details = `Inputs: ${names('inputDefinitions')}\nOutputs: ${names('outputDefinitions')}\nImage: ${executor.container.image}`;
    return html`<li>
      <button title=${printable(details)} @click=${() => this.#add(template)}>
        <b>${printable(name)}</b><small>${printable(source)}</small>
      </button>
    </li>`;
  }

  view() {
    const words = this.#search.toLowerCase().split(' ');
    const found = this.#components.filter(({ name, source }) =>
      words.every((word) => `${name} ${source}`.toLowerCase().includes(word)),
    );
    /** @param {Event & {target: any}} event */
    const search = (event) => {
      this.#search = event.target.value;
      redraw();
    };
    /** @param {string} accept */
    const choose = (accept) => () => chooseFiles(accept, (files) => this.addFiles(files));
    const empty = this.#search
      ? 'No matches.'
      : 'Components of uploaded pipelines and recent runs appear here.';
    const more = found.length > MAX_SHOWN ? `Search to see ${found.length - MAX_SHOWN} more.` : '';

    return html`<aside class="palette" aria-label="Palette">
      <h2>Add a step</h2>
      <ul>
        <li>
          <button @click=${() => this.#add(COMMAND)}>
            <b>Command</b><small>A shell command</small>
          </button>
        </li>
        <li>
          <button @click=${choose('.py')}><b>Script…</b><small>A Python file</small></button>
        </li>
        <li>
          <button @click=${() => this.#add(IMPORT)}>
            <b>Import data</b><small>A path or a URI</small>
          </button>
        </li>
        <li>
          <button @click=${choose('.yaml,.yml,.json,.zip,.gz')}>
            <b>Component…</b><small>A KFP YAML file</small>
          </button>
        </li>
      </ul>
      <h2>Components</h2>
      <input type="search" aria-label="Search components" placeholder="Search" @input=${search} />
      <ul class="components">
        ${found.slice(0, MAX_SHOWN).map((one) => this.#item(one))}
      </ul>
      <small>${more || this.#note || (found.length ? '' : empty)}</small>
    </aside>`;
  }
}
