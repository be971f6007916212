// Converts between the tab's URL and a page.

const PAGES = [
  [/^\/?$/, 'cluster'],
  [/^\/(?<page>queue|usage|jobs|nodes|experiments|runs|submit)$/],
  // kfp.Client prints these three routes. Its experiments are groups of runs.
  [/^\/runs\/details\/(?<id>[^/]+)$/, 'run'],
  [/^\/experiments\/details\/(?<id>[^/]+)$/, 'runs'],
  [/^\/pipelines\/details\//, 'runs'],
  [/^\/(?<kind>Experiment)\/(?<namespace>[^/]+)\/(?<name>[^/]+)$/, 'experiment'],
  [/^\/(?<kind>PipelineRun)\/(?<namespace>[^/]+)\/(?<name>[^/]+)$/, 'run'],
  [/^\/(?<kind>[^/]+)\/(?<namespace>[^/]+)\/(?<name>[^/]+)$/, 'job'],
];

/** Returns the tab's path, the options after it, and the query for its stream. */
export function route() {
  const [path, search] = location.hash.slice(1, 2000).split('?');
  const options = Object.fromEntries(new URLSearchParams(search));
  const [pattern, page] = PAGES.find(([pattern]) => pattern.test(path)) ?? [/^/, 'unknown'];
  return { path, options, query: { ...options, page, ...pattern.exec(path).groups } };
}

/** Returns a link to this page with changed options. */
export function withOptions(changes) {
  const { path, options } = route();
  const kept = Object.entries({ ...options, ...changes }).filter(([, value]) => value);
  return `#${path}?${new URLSearchParams(kept)}`;
}

export const pageOf = ({ kind, namespace, name }) => `#/${kind}/${namespace}/${name}`;

export const submitAgain = ({ kind, namespace, name }) =>
  `#/submit?${new URLSearchParams({ kind, namespace, name })}`;
