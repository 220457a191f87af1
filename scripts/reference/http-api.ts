/** Renders the reference of the HTTP API from the routes that the features create. */
import * as z from 'zod';
import type { ListenerKind, Route } from '../../lib/core/http/io/route-helpers.ts';
import { optionSpecs } from '../../router/options/option-table.ts';
import { code, codeList, page, table } from './markdown.ts';
import { ROUTE_PURPOSES } from './route-purposes.ts';
import { assertAllDescribed, findSources, importMatching } from './sources.ts';

const INTRODUCTION = `The \`weave\` command, the CNI plugin and the dashboard all use the router's HTTP API, for example
\`curl -H 'Accept: application/json' http://127.0.0.1:6784/report\`. Parameters go in the query string or in a form body,
except for those marked as JSON, which need \`Content-Type: application/json\`. An error has a status of 400 or above and a
message in plain text, and the routes of a disabled feature respond with 404.

A change is acknowledged once this host's firewall and state files contain it. If they cannot be updated, the status is 500,
and the message says whether the change is in effect and whether a restart would undo it.`;

type ListenerRow = readonly [option: keyof typeof optionSpecs, access: string];

const NO_AUTHENTICATION = 'any client that can reach the address';
const METRICS_CLIENTS = 'the clients that [`--metrics-allow`](options.md#operation) admits';

const LISTENERS: Record<ListenerKind, readonly ListenerRow[]> = {
  control: [
    ['socket', 'root'],
    [
      'http-addr',
      `\`GET\`: ${NO_AUTHENTICATION}. Other methods: root or the router's own user on this host, or any client with \`--http-changes any\``,
    ],
  ],
  status: [['status-addr', NO_AUTHENTICATION]],
  metrics: [['metrics-addr', `${METRICS_CLIENTS}. On Kubernetes, the default is \`:6782\``]],
  'policy-metrics': [
    ['npc-metrics-addr', `${METRICS_CLIENTS}. It is open only if network policies are enabled`],
  ],
};

/** Calls every route factory. They use their arguments only when they handle a request. */
async function listRoutes(root: string): Promise<Route[]> {
  const files = findSources(root, /\bcreate(Get|Post)Route\(|\bpath: ApiPath\.[^}]*\bhandle:/);
  const routes: Route[] = [];
  for (const { path } of files) {
    if (!path.endsWith('/http-routes.ts'))
      throw new Error(`${path} creates HTTP routes; move them to a file named http-routes.ts`);
    type Factory = (...deps: object[]) => Route | Route[];
    for (const create of await importMatching<Factory>(root, path, /^create\w+Routes?$/))
      routes.push(...[create({}, {})].flat());
  }
  return routes;
}

const nameOf = ({ method, path }: Route): string => `${method} ${path}`;

function describeParameters({ parameters = [], bodySchema }: Route): string {
  if (bodySchema === undefined) return codeList(parameters);
  const schema = z.toJSONSchema(bodySchema, { io: 'input', unrepresentable: 'any' });
  const keys = (schema.oneOf ?? schema.anyOf ?? [schema]).flatMap(({ properties = {} }) =>
    Object.keys(properties),
  );
  return `JSON: ${keys.length === 0 ? code('{}') : codeList([...new Set(keys)])}`;
}

export async function renderHttpApiPage(root: string): Promise<string> {
  const routes = await listRoutes(root);
  const described = Object.values(ROUTE_PURPOSES).flatMap((group) => Object.keys(group));
  assertAllDescribed(routes.map(nameOf), described, 'scripts/reference/route-purposes.ts');
  const routeRow = ([name, purpose]: [string, string]): string[] => {
    // One path can have a separate route for each listener.
    const same = routes.filter((route) => nameOf(route) === name);
    const listeners = Object.keys(LISTENERS).filter((kind) =>
      same.some(({ listeners = ['control'] }) => listeners.includes(kind as ListenerKind)),
    );
    return [code(name), purpose, describeParameters(same[0] as Route), listeners.join(', ')];
  };
  const listenerRows = Object.entries(LISTENERS).flatMap(([kind, rows]) =>
    rows.map(([option, access]) => {
      const address = optionSpecs[option].default;
      return [kind, code(`--${option}`), address === '' ? 'disabled' : code(address), access];
    }),
  );
  return page('HTTP API', [
    INTRODUCTION,
    '## Listeners',
    table(['listener', 'option', 'default', 'who may use it'], listenerRows),
    ...Object.entries(ROUTE_PURPOSES).flatMap(([title, purposes]) => [
      `## ${title}`,
      table(
        ['route', 'purpose', 'parameters', 'listeners'],
        Object.entries(purposes).map(routeRow),
      ),
    ]),
  ]);
}
