// Converts between the tab's URL and a page.

const PAGES = [
  [/^\/?$/, 'cluster'],
  [
    /^\/(?<page>queue|usage|jobs|nodes|experiments|runs|pipelines|schedules|models|services|notebooks|submit)$/,
  ],
  [/^\/(?<page>tensorboards|volumes|datasets|members)$/],
  [/^\/editor$/, 'editor'],
  [/^\/diff$/, 'diff'],
  [/^\/nodes\/(?<name>[^/]+)$/, 'node'],
  [/^\/lineage\/(?<namespace>[^/]+)\/(?<name>[^/]+)$/, 'lineage'],
  // kfp.Client prints these routes. Its experiments are groups of runs.
  [/^\/runs\/details\/(?<id>[^/]+)$/, 'run'],
  [/^\/experiments\/details\/(?<id>[^/]+)$/, 'runs'],
  [/^\/pipelines\/details\/(?<id>[^/]+)$/, 'pipeline'],
  [/^\/pipelines\/details\/(?<id>[^/]+)\/version\/(?<version>[^/]+)$/, 'pipeline'],
  [/^\/recurringrun\/details\/(?<id>[^/]+)$/, 'schedule'],
  [/^\/(?<kind>[^/]+)\/(?<namespace>[^/]+)\/(?<name>[^/]+)$/, 'job'],
];

/** The pages of the kinds that are not jobs. */
const KINDS = new Map([
  ['Experiment', 'experiment'],
  ['Trial', 'trial'],
  ['PipelineRun', 'run'],
  ['Pipeline', 'pipeline'],
  ['Model', 'model'],
  ['DataSet', 'dataset'],
  ['PersistentVolumeClaim', 'volume'],
  ['Tensorboard', 'tensorboard'],
  ['Notebook', 'notebook'],
  ['RecurringRun', 'schedule'],
  ['InferenceService', 'service'],
]);

/** Returns the tab's path, the options after it, and the query for its stream. */
export function route() {
  const [path, search] = location.hash.slice(1, 8000).split('?');
  const options = Object.fromEntries(new URLSearchParams(search));
  const [pattern, page] = PAGES.find(([pattern]) => pattern.test(path)) ?? [/^/, 'unknown'];
  const { groups } = pattern.exec(path);
  return { path, options, query: { ...options, page: KINDS.get(groups?.kind) ?? page, ...groups } };
}

/** Returns a link to this page with changed options. */
export function withOptions(changes) {
  const { path, options } = route();
  const kept = Object.entries({ ...options, ...changes }).filter(([, value]) => value);
  return `#${path}?${new URLSearchParams(kept)}`;
}

/** Returns the items of an option that holds a list. */
export const listed = (option) => route().options[option]?.split(',').filter(Boolean) ?? [];

export const pageOf = ({ kind, namespace, name }) => `#/${kind}/${namespace}/${name}`;

export const submitAgain = ({ kind, namespace, name }) =>
  `#/submit?${new URLSearchParams({ kind, namespace, name })}`;
