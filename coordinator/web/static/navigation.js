// The links to the lists. They depend on the user's roles only, so that they keep their places.
import { html } from './vendor/lit-html.js';

/**
 * @typedef {object} Entry
 * @property {string} title
 * @property {string[]} pages The page that it leads to, and then those that belong to it.
 * @property {string} icon An SVG path in a square of 16.
 * @property {'seesNodes' | 'submitsTo'} [requires]
 */

/** @type {Record<string, Entry[]>} */
const GROUPS = {
  Work: [
    { title: 'Jobs', pages: ['jobs', 'job', 'diff'], icon: 'M2 2v12h12M4.5 4c1.5 5 4 7 9 7' },
    {
      title: 'Experiments',
      pages: ['experiments', 'experiment', 'trial'],
      icon: 'M5 2h6M6.5 2v4.5L2.5 14h11l-4-7.5V2M4.5 10.5h7',
    },
    { title: 'Pipeline runs', pages: ['runs', 'run', 'lineage'], icon: 'M4 2.5v11L13 8z' },
    {
      title: 'Pipelines',
      pages: ['pipelines', 'pipeline', 'editor'],
      icon: 'M2 2h5v4H2zM9 10h5v4H9zM4.5 6v6H9',
    },
    {
      title: 'Schedules',
      pages: ['schedules', 'schedule'],
      icon: 'M8 2a6 6 0 100 12A6 6 0 008 2M8 5v3l2 2',
    },
    { title: 'Services', pages: ['services', 'service'], icon: 'M9 2L3.5 9H8l-1 5 5.5-7H8z' },
    {
      title: 'Notebooks',
      pages: ['notebooks', 'notebook'],
      icon: 'M3 2h10v12H3zM6 2v12M8.5 5.5h2',
    },
    {
      title: 'TensorBoards',
      pages: ['tensorboards', 'tensorboard'],
      icon: 'M2 2h12v12H2zM4.5 10.5l2.5-3 2 1.5 2.5-3.5',
    },
    { title: 'Submit', pages: ['submit'], icon: 'M8 3v10M3 8h10', requires: 'submitsTo' },
  ],
  Data: [
    {
      title: 'Models',
      pages: ['models', 'model'],
      icon: 'M8 2l5.5 3v6L8 14l-5.5-3V5zM2.5 5L8 8l5.5-3M8 8v6',
    },
    { title: 'Data sets', pages: ['datasets', 'dataset'], icon: 'M2 3h12v10H2zM2 6.5h12M6.5 3v10' },
    { title: 'Volumes', pages: ['volumes', 'volume'], icon: 'M2 3h4.5L8 5h6v8H2z' },
  ],
  Cluster: [
    {
      title: 'Overview',
      pages: ['cluster'],
      icon: 'M2 2h5v5H2zM9 2h5v5H9zM2 9h5v5H2zM9 9h5v5H9z',
    },
    { title: 'Queue', pages: ['queue'], icon: 'M2 4h12M2 8h12M2 12h7' },
    { title: 'Usage', pages: ['usage'], icon: 'M3 14V9M8 14V2M13 14V6' },
    {
      title: 'Nodes',
      pages: ['nodes', 'node'],
      icon: 'M2 2h12v5H2zM2 9h12v5H2zM4.5 4.5h1M4.5 11.5h1',
      requires: 'seesNodes',
    },
    {
      title: 'Members',
      pages: ['members'],
      icon: 'M8 2a3 3 0 100 6 3 3 0 000-6M2.5 14c1-5 10-5 11 0',
    },
  ],
};

/**
 * @param {string} page The current page.
 * @param {{seesNodes?: boolean, submitsTo?: string}} user
 */
export function navigation(page, user) {
  /** @param {Entry} entry */
  const link = ({ title, pages, icon, requires }) => {
    if (requires && !user[requires]) return null;
    const to = pages[0] === 'cluster' ? '#/' : `#/${pages[0]}`;
    return html`<a href=${to} aria-current=${pages.includes(page) && 'page'}
      ><svg viewBox="0 0 16 16" aria-hidden="true"><path d=${icon} /></svg>${title}</a
    >`;
  };
  const groups = Object.entries(GROUPS).map(
    ([name, entries]) =>
      html`<div role="group" aria-label=${name}><small>${name}</small>${entries.map(link)}</div>`,
  );
  return html`<nav>${groups}</nav>`;
}
