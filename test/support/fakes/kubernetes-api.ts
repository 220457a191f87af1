/**
 * In-process fake Kubernetes API server that can listen in another network namespace. It supports
 * paginated lists, watches with bookmarks, expired resource versions (410), write conflicts (409),
 * authorisation failures (403), hangs and restarts.
 * Source: Kubernetes API concepts.
 */
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http';
import { createServer as createTlsServer } from 'node:https';
import { withNetns } from '../../../lib/sys/netns.ts';

export interface StoredObject {
  readonly kind?: unknown;
  readonly metadata: {
    readonly name: string;
    readonly namespace?: string;
    readonly resourceVersion?: string;
    readonly uid?: string;
  };
}

/** The resource kinds that network policy enforcement watches. */
export type PolicyKind = 'pods' | 'namespaces' | 'networkpolicies';
export type ApiKind =
  | PolicyKind
  | 'clusternetworkpolicies'
  | 'adminnetworkpolicies'
  | 'baselineadminnetworkpolicies'
  | 'nodes'
  | 'services'
  | 'servicecidrs'
  | 'endpointslices'
  | 'configmaps'
  | 'secrets';

interface ApiEvent {
  readonly version: number;
  readonly kind: ApiKind;
  readonly type: 'ADDED' | 'MODIFIED' | 'DELETED';
  readonly object: unknown;
}

const PATHS: ReadonlyMap<string, ApiKind> = new Map([
  ['/api/v1/pods', 'pods'],
  ['/api/v1/namespaces', 'namespaces'],
  ['/apis/networking.k8s.io/v1/networkpolicies', 'networkpolicies'],
  ['/api/v1/nodes', 'nodes'],
  ['/api/v1/services', 'services'],
  ['/apis/networking.k8s.io/v1/servicecidrs', 'servicecidrs'],
  ['/apis/discovery.k8s.io/v1/endpointslices', 'endpointslices'],
  ['/api/v1/namespaces/kube-system/configmaps', 'configmaps'],
  ['/api/v1/namespaces/kube-system/secrets', 'secrets'],
]);
const POLICY_GROUP = 'policy.networking.k8s.io';
/** The kinds of the custom resources that a test can install with `installCrd`. */
const CUSTOM_KINDS = {
  clusternetworkpolicies: 'ClusterNetworkPolicy',
  adminnetworkpolicies: 'AdminNetworkPolicy',
  baselineadminnetworkpolicies: 'BaselineAdminNetworkPolicy',
} as const;
export type CustomKind = keyof typeof CUSTOM_KINDS;
const BOOKMARK_MS = 2000;

interface Watch {
  readonly kind: ApiKind;
  readonly response: ServerResponse;
}

export interface KubernetesApiOptions {
  /** Network namespace to listen in. Defaults to the current one. */
  readonly netns?: string;
  /** PEM key and certificate. If omitted, the server uses plain HTTP. */
  readonly tls?: { readonly key: string; readonly cert: string };
  readonly port?: number;
}

/** A PATCH request as received by the server. */
export interface SeenPatch {
  readonly path: string;
  readonly type: string | undefined;
  readonly authorization: string | undefined;
  readonly body: string;
}

export class KubernetesApi {
  readonly #options: KubernetesApiOptions;
  readonly #objects = new Map<ApiKind, Map<string, StoredObject>>();
  readonly #watches = new Set<Watch>();
  /** The served versions of each installed CRD. */
  readonly #crds = new Map<CustomKind, readonly string[]>();
  readonly #eventNames = new Set<string>();
  #events: ApiEvent[] = [];
  #version = 1;
  /** Resource version up to which events have been discarded. */
  #compacted = 0;
  #server: Server | null = null;
  #port = 0;
  #bookmarks: NodeJS.Timeout | null = null;
  /** Resource kind for which requests fail with 403. */
  forbidden: ApiKind | null = null;
  /** Whether every new request fails with 401, as after the ServiceAccount has been recreated. */
  rejectsTokens = false;
  /** Number of upcoming PATCH requests to reject with 403. */
  patchRefusals = 0;
  readonly patches: SeenPatch[] = [];
  /** Kubernetes Events that clients have posted, as `reason: message`. */
  readonly events: string[] = [];
  /** Whether the server accepts requests but never responds. */
  isSilent = false;
  /** Hook that runs before each PUT or POST, for example to simulate a concurrent write. */
  beforeWrite: () => void = () => {};
  /** Log of received requests, such as `list pods`. */
  readonly requests: string[] = [];

  private constructor(options: KubernetesApiOptions) {
    this.#options = options;
    this.#port = options.port ?? 0;
    for (const kind of PATHS.values()) this.#objects.set(kind, new Map());
  }

  static start(options: KubernetesApiOptions = {}): KubernetesApi {
    const api = new KubernetesApi(options);
    api.up();
    return api;
  }

  /** The server's URL inside its network namespace. */
  get url(): string {
    return `${this.#options.tls === undefined ? 'http' : 'https'}://127.0.0.1:${this.#port}`;
  }

  get isUp(): boolean {
    return this.#server !== null;
  }

  /** Starts listening. After a restart, the server reuses the same port. */
  up(): void {
    if (this.#server !== null) return;
    const answer = (request: IncomingMessage, response: ServerResponse): void => {
      let body = '';
      request.setEncoding('utf8').on('data', (chunk: string) => {
        body += chunk;
      });
      request.on('end', () => this.#answer(request, body, response));
    };
    const { netns, tls } = this.#options;
    const server = tls === undefined ? createServer(answer) : createTlsServer(tls, answer);
    // Without a host argument, Node creates the socket synchronously, and therefore inside the
    // namespace.
    const listen = (): unknown => server.listen(this.#port);
    if (netns === undefined) listen();
    else withNetns(`/run/netns/${netns}`, listen);
    const address = server.address();
    if (address !== null && typeof address === 'object') this.#port = address.port;
    this.#server = server;
    this.#bookmarks = setInterval(() => this.#sendBookmarks(), BOOKMARK_MS);
    this.#bookmarks.unref();
  }

  /** Stops listening and closes all connections. */
  down(): void {
    if (this.#bookmarks !== null) clearInterval(this.#bookmarks);
    this.#server?.close();
    this.#server?.closeAllConnections();
    this.#server = null;
    this.#watches.clear();
  }

  /** Creates or replaces an object and notifies watchers. */
  put(kind: ApiKind, object: StoredObject): StoredObject {
    const objects = this.#of(kind);
    const key = keyOf(object);
    const type = objects.has(key) ? 'MODIFIED' : 'ADDED';
    const uid = objects.get(key)?.metadata.uid;
    const known = uid === undefined ? {} : { uid };
    const stored = this.#stamp({ ...object, metadata: { ...object.metadata, ...known } });
    objects.set(key, stored);
    this.#publish({ version: this.#version, kind, type, object: stored });
    return stored;
  }

  remove(kind: ApiKind, object: StoredObject): void {
    const stored = this.#of(kind).get(keyOf(object));
    if (stored === undefined) return;
    this.#of(kind).delete(keyOf(object));
    this.#publish({
      version: this.#version + 1,
      kind,
      type: 'DELETED',
      object: this.#stamp(stored),
    });
  }

  /** Installs a CRD of the Kubernetes policy API, or changes the versions that it serves. */
  installCrd(kind: CustomKind, ...versions: string[]): void {
    this.#crds.set(kind, versions);
    if (!this.#objects.has(kind)) this.#objects.set(kind, new Map());
  }

  /** Deletes a CRD with all of its objects, and ends its watches. */
  removeCrd(kind: CustomKind): void {
    for (const object of this.list(kind)) this.remove(kind, object);
    this.#crds.delete(kind);
    for (const watch of this.#watches) if (watch.kind === kind) watch.response.end();
  }

  list(kind: ApiKind): readonly StoredObject[] {
    return [...this.#of(kind).values()];
  }

  /** Discards the event history, so that watches from older resource versions fail with 410. */
  compact(): void {
    this.#compacted = this.#version;
    this.#events = [];
  }

  get watchCount(): number {
    return this.#watches.size;
  }

  /** Closes all watches cleanly. */
  endWatches(): void {
    for (const { response } of this.#watches) response.end();
    this.#watches.clear();
  }

  #of(kind: ApiKind): Map<string, StoredObject> {
    return this.#objects.get(kind) as Map<string, StoredObject>;
  }

  #stamp(object: StoredObject): StoredObject {
    this.#version += 1;
    const uid = object.metadata.uid ?? `uid-${this.#version}`;
    const metadata = { ...object.metadata, uid, resourceVersion: `${this.#version}` };
    return { ...object, metadata } as StoredObject;
  }

  #publish(event: ApiEvent): void {
    this.#events.push(event);
    for (const watch of this.#watches) if (watch.kind === event.kind) send(watch.response, event);
  }

  #sendBookmarks(): void {
    const object = { metadata: { resourceVersion: `${this.#version}` } };
    for (const { response } of this.#watches) send(response, { type: 'BOOKMARK', object });
  }

  #answer(request: IncomingMessage, body: string, response: ServerResponse): void {
    if (this.isSilent) return;
    if (this.rejectsTokens) {
      fail(response, 401, 'Unauthorized');
      return;
    }
    const { pathname, searchParams } = new URL(request.url ?? '', 'http://localhost');
    const [, , group, version, resource] = pathname.split('/');
    if (group === POLICY_GROUP && this.#answerPolicyGroup(version, resource, response)) return;
    const kind = group === POLICY_GROUP ? (resource as CustomKind) : PATHS.get(pathname);
    if (request.method === 'PATCH' && pathname.includes('/configmaps/')) {
      // The router uses server-side apply only to create the ConfigMap if it is missing.
      reply(response, this.list('configmaps')[0] ?? this.put('configmaps', JSON.parse(body)));
      return;
    }
    if (request.method === 'PATCH') {
      this.#patch(request, body, response);
      return;
    }
    if (request.method === 'POST' && pathname.endsWith('/events')) {
      this.#createEvent(body, response);
      return;
    }
    if (kind === undefined || request.method === 'POST') {
      this.#answerOne(request.method ?? 'GET', pathname, body, response);
      return;
    }
    const isWatch = searchParams.get('watch') === 'true';
    this.requests.push(`${isWatch ? 'watch' : 'list'} ${kind}`);
    if (this.forbidden === kind) fail(response, 403, `${kind} is forbidden`);
    else if (isWatch) this.#watch(kind, Number(searchParams.get('resourceVersion')), response);
    else this.#list(kind, searchParams, response);
  }

  /** Answers discovery requests and requests for missing CRDs. Returns false for all others. */
  #answerPolicyGroup(
    version: string | undefined,
    resource: string | undefined,
    response: ServerResponse,
  ): boolean {
    const served = [...this.#crds].filter(
      ([, all]) => version === undefined || all.includes(version),
    );
    if (served.some(([name]) => name === resource)) return false;
    // Like the real server, check permissions before checking whether the resource exists.
    if (resource === this.forbidden) fail(response, 403, `${resource} is forbidden`);
    else if (resource !== undefined || served.length === 0) fail(response, 404, 'not found');
    else if (version !== undefined) {
      reply(response, { resources: served.map(([name]) => ({ name, kind: CUSTOM_KINDS[name] })) });
    } else {
      const all = [...new Set(served.flatMap(([, versions]) => versions))];
      reply(response, {
        versions: all.map((version) => ({ groupVersion: `${POLICY_GROUP}/${version}` })),
      });
    }
    return true;
  }

  #createEvent(body: string, response: ServerResponse): void {
    const { reason, message, metadata } = JSON.parse(body) as {
      readonly reason: string;
      readonly message: string;
      readonly metadata: { readonly name?: string };
    };
    this.requests.push('post events');
    if (this.#eventNames.has(metadata.name ?? '')) {
      fail(response, 409, 'the event already exists');
      return;
    }
    if (metadata.name !== undefined) this.#eventNames.add(metadata.name);
    this.events.push(`${reason}: ${message}`);
    reply(response, {});
  }

  #patch(request: IncomingMessage, body: string, response: ServerResponse): void {
    // Routers write this condition at any time, so it is kept apart from the steps of node setup.
    if (body.includes('WeaveNetIsolated')) {
      reply(response, {});
      return;
    }
    this.requests.push('patch');
    this.patchRefusals -= 1;
    if (this.patchRefusals >= 0) {
      fail(response, 403, 'forbidden');
      return;
    }
    const { authorization, 'content-type': type } = request.headers;
    this.patches.push({ path: request.url ?? '', type, authorization, body });
    reply(response, {});
  }

  /** Handles GET, PUT and POST for a single object. */
  #answerOne(method: string, path: string, body: string, response: ServerResponse): void {
    const isCreate = method === 'POST';
    const at = path.lastIndexOf('/');
    const kind = PATHS.get(isCreate ? path : path.slice(0, at));
    if (kind === undefined) {
      fail(response, 404, 'not found');
      return;
    }
    this.requests.push(`${method.toLowerCase()} ${kind}`);
    if (this.forbidden === kind) {
      fail(response, 403, `${kind} is forbidden`);
      return;
    }
    if (method !== 'GET') this.beforeWrite();
    const sent = isCreate || method === 'PUT' ? (JSON.parse(body) as StoredObject) : null;
    const name = sent?.metadata.name ?? decodeURIComponent(path.slice(at + 1));
    const stored = this.list(kind).find(({ metadata }) => metadata.name === name);
    if (sent === null) {
      if (stored === undefined) fail(response, 404, `${name} not found`);
      else reply(response, stored);
    } else if (isCreate && stored !== undefined) fail(response, 409, `${name} already exists`);
    else if (!isCreate && stored === undefined) fail(response, 404, `${name} not found`);
    else if (
      stored !== undefined &&
      stored.metadata.resourceVersion !== sent.metadata.resourceVersion
    ) {
      fail(response, 409, 'the object has been modified');
    } else reply(response, this.put(kind, sent));
  }

  #list(kind: ApiKind, query: URLSearchParams, response: ServerResponse): void {
    const limit = Number(query.get('limit') ?? '0') || Number.POSITIVE_INFINITY;
    const start = Number(query.get('continue') ?? '0');
    const all = this.list(kind);
    const items = all.slice(start, start + limit);
    const end = start + items.length;
    const more = end < all.length ? { continue: `${end}` } : {};
    response.setHeader('Content-Type', 'application/json');
    const metadata = { resourceVersion: `${this.#version}`, ...more };
    response.end(JSON.stringify({ kind: 'List', metadata, items }));
  }

  #watch(kind: ApiKind, from: number, response: ServerResponse): void {
    response.setHeader('Content-Type', 'application/json');
    response.flushHeaders();
    if (from < this.#compacted) {
      const object = { kind: 'Status', code: 410, message: 'too old resource version' };
      send(response, { type: 'ERROR', object });
      response.end();
      return;
    }
    for (const event of this.#events) {
      if (event.kind === kind && event.version > from) send(response, event);
    }
    const watch = { kind, response };
    this.#watches.add(watch);
    response.once('close', () => this.#watches.delete(watch));
  }
}

function send(
  response: ServerResponse,
  { type, object }: { readonly type: string; readonly object: unknown },
): void {
  response.write(`${JSON.stringify({ type, object })}\n`);
}

function reply(response: ServerResponse, value: unknown): void {
  response.setHeader('Content-Type', 'application/json');
  response.end(JSON.stringify(value));
}

function fail(response: ServerResponse, code: number, message: string): void {
  response.statusCode = code;
  response.setHeader('Content-Type', 'application/json');
  response.end(JSON.stringify({ kind: 'Status', code, message }));
}

const keyOf = ({ metadata }: StoredObject): string =>
  `${metadata.namespace ?? ''}/${metadata.name}`;
