/**
 * Performs the I/O for reflectors. For each resource kind it sends one request at a time, reading
 * lists page by page and watches as newline-delimited JSON.
 * Source: Kubernetes API concepts.
 */

import type { IncomingMessage } from 'node:http';
import { basename, dirname } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as delay } from 'node:timers/promises';
import * as z from 'zod';
import type { Env } from '../../../lib/core/env.ts';
import { errorCode, errorText } from '../../../lib/core/errors.ts';
import { OwnedFact } from '../../../lib/core/facts.ts';
import { WATCH_FAILED } from '../problems.ts';
import { listResources } from './api-discovery.ts';
import {
  ApiUnreachableError,
  hasStatus,
  KubernetesApiError,
  type KubernetesApiRequest,
  type KubernetesClient,
  MAX_KUBERNETES_RESPONSE_BYTES,
} from './client.ts';
import { Reflector, type ReflectorAction, type ReflectorSink } from './reflector.ts';

const PAGE_SIZE = 500;
const LIST_TIMEOUT_MS = 60_000;
/** Maximum length of a failure reason in the log. */
const MAX_REASON_CHARS = 200;

const pageSchema = z.object({
  metadata: z.object({ resourceVersion: z.string(), continue: z.string().optional() }),
  items: z.array(z.unknown()).nullish(),
});
const eventSchema = z.object({ type: z.string(), object: z.unknown() });

export interface WatchedResource {
  /** The resource's URL path, such as `/api/v1/pods`. */
  readonly path: string;
  /** An optional field selector, such as `spec.nodeName=node-1`. */
  readonly fieldSelector?: string;
  /** An optional label selector, such as `name=weave-net`. */
  readonly labelSelector?: string;
  /**
   * Whether the resource type may be missing from the cluster. A missing type is treated as an
   * empty list.
   */
  readonly isOptional?: boolean;
  readonly sink: ReflectorSink;
}

export interface WatchFailure {
  /** The resource's name, such as `pods`. */
  readonly kind: string;
  readonly reason: string;
}

type WatcherEnv = Pick<Env, 'clock' | 'random' | 'health'>;

interface WatchLoop {
  readonly resource: WatchedResource;
  readonly reflector: Reflector;
}

export class ResourceWatcher {
  readonly client: KubernetesClient;
  readonly #env: WatcherEnv;
  readonly #loops: readonly WatchLoop[];
  readonly #aborter = new AbortController();
  readonly #isSynced = new OwnedFact(false);
  #runningLoops: Promise<unknown> = Promise.resolve();

  constructor(client: KubernetesClient, kinds: readonly WatchedResource[], env: WatcherEnv) {
    this.client = client;
    this.#env = env;
    const random = (): number => env.random.float();
    const keyOf = ({ path, fieldSelector = '', labelSelector = '' }: WatchedResource): string =>
      `${path} ${fieldSelector} ${labelSelector}`;
    const byKey = new Map(kinds.map((kind) => [keyOf(kind), kind]));
    this.#loops = [...byKey].map(([key, resource]) => {
      const sink = combineSinks(
        kinds.filter((other) => keyOf(other) === key).map((other) => other.sink),
      );
      const reflector = new Reflector(sink, random, env.clock.nowMs());
      return { resource, reflector };
    });
  }

  /** Whether every kind has been listed. It is a fact. */
  get isSynced(): boolean {
    return this.#isSynced.value;
  }

  /** The resource kinds whose objects may be out of date. */
  get failures(): readonly WatchFailure[] {
    return this.#loops.flatMap(({ resource, reflector }) => {
      const reason = reflector.failureAt(this.#env.clock.nowMs());
      return reason === null ? [] : { kind: basename(resource.path), reason };
    });
  }

  /** The number of list and watch requests that have failed. */
  get failureCount(): number {
    return this.#loops.reduce((sum, { reflector }) => sum + reflector.failureCount, 0);
  }

  /** Starts the watches, and reports their failures as problems until `stop` is called. */
  start(): void {
    const unwatch = this.#env.health.watch(() =>
      this.failures.map(({ kind, reason }) =>
        WATCH_FAILED.create(
          `API server/${kind}`,
          `failed to watch ${kind}, so this node does not follow changes to them: ${reason}`,
          this.client.tokenAdvice,
        ),
      ),
    );
    this.#aborter.signal.addEventListener('abort', unwatch);
    this.#runningLoops = Promise.all(this.#loops.map((loop) => this.#runLoop(loop)));
  }

  async stop(): Promise<void> {
    this.#aborter.abort();
    await this.#runningLoops;
  }

  get #isStopped(): boolean {
    return this.#aborter.signal.aborted;
  }

  async #runLoop({ resource, reflector }: WatchLoop): Promise<void> {
    while (!this.#isStopped) {
      const dueMs = reflector.nextTimeoutMs();
      if (dueMs === Infinity)
        throw new Error(
          `internal error: no list or watch request is scheduled for ${resource.path}`,
        );
      const nowMs = this.#env.clock.nowMs();
      const { signal } = this.#aborter;
      if (dueMs > nowMs) await delay(dueMs - nowMs, undefined, { signal }).catch(() => {});
      const action = reflector.pollAction(this.#env.clock.nowMs());
      if (action === null) continue;
      try {
        await this.#perform(resource, action, reflector);
      } catch (error) {
        if (this.#isStopped) return;
        const status =
          resource.isOptional && error instanceof KubernetesApiError ? error.status : 0;
        // The API server checks permissions first, so it also returns 403 for a missing type.
        const isInstalled = status === 403 ? await this.#isInstalled(resource.path) : null;
        const nowMs = this.#env.clock.nowMs();
        if (status === 404 || isInstalled === false) reflector.handleMissingKind(nowMs);
        else if (isInstalled) reflector.handleForbiddenKind(failureReason(error), nowMs);
        else if (error instanceof ApiUnreachableError)
          reflector.handleUnreachable(failureReason(error), nowMs);
        else if (hasStatus(error, 429)) reflector.handleThrottled(failureReason(error), nowMs);
        else reflector.handleFailure(failureReason(error), nowMs);
        if (error instanceof KubernetesApiError) reflector.postpone(error.retryAfterMs ?? 0);
      }
      this.#isSynced.value = this.#loops.every((loop) => loop.reflector.isSynced);
      // Log the problem now, because nothing reads the list before the router has started.
      if (reflector.failureAt(this.#env.clock.nowMs()) !== null) this.#env.health.list();
    }
  }

  /** Reports whether a resource type is installed, or returns null if API discovery fails. */
  #isInstalled(path: string): Promise<boolean | null> {
    const { signal } = this.#aborter;
    const client = {
      requestJson: (call: KubernetesApiRequest) => this.client.requestJson({ ...call, signal }),
    };
    return listResources(client, dirname(path)).then(
      (resources) => resources.some(({ name }) => name === basename(path)),
      () => null,
    );
  }

  async #perform(
    { path, fieldSelector, labelSelector }: WatchedResource,
    action: ReflectorAction,
    reflector: Reflector,
  ): Promise<void> {
    const selection = {
      ...(fieldSelector === undefined ? {} : { fieldSelector }),
      ...(labelSelector === undefined ? {} : { labelSelector }),
    };
    if (action.kind === 'list') {
      const query = new URLSearchParams({ ...selection, limit: `${PAGE_SIZE}` });
      if (action.continueToken !== '') query.set('continue', action.continueToken);
      const value = await this.client.requestJson({
        method: 'GET',
        path,
        query,
        permission: `list ${basename(path)}`,
        timeoutMs: LIST_TIMEOUT_MS,
        maxRetries: 0,
        signal: this.#aborter.signal,
      });
      const page = pageSchema.parse(value);
      const { resourceVersion, continue: continueToken = '' } = page.metadata;
      const items = page.items ?? [];
      reflector.handlePage({ items, resourceVersion, continueToken }, this.#env.clock.nowMs());
      return;
    }
    const query = new URLSearchParams({
      ...selection,
      watch: 'true',
      allowWatchBookmarks: 'true',
      resourceVersion: action.resourceVersion,
      timeoutSeconds: `${reflector.watchTimeoutSeconds}`,
    });
    const response = await this.client.openStream({
      method: 'GET',
      path,
      query,
      permission: `watch ${basename(path)}`,
      timeoutMs: (reflector.watchTimeoutSeconds + 30) * 1000,
      maxRetries: 0,
      signal: this.#aborter.signal,
    });
    reflector.handleWatchOpen(this.#env.clock.nowMs());
    try {
      await this.#readEvents(response, reflector);
    } catch (error) {
      response.destroy();
      throw error;
    }
    reflector.handleWatchEnd(this.#env.clock.nowMs());
  }

  async #readEvents(response: IncomingMessage, reflector: Reflector): Promise<void> {
    let sinceLine = 0;
    response.on('data', (chunk: Buffer) => {
      const end = chunk.lastIndexOf(10);
      sinceLine = end < 0 ? sinceLine + chunk.length : chunk.length - end;
      if (sinceLine > MAX_KUBERNETES_RESPONSE_BYTES)
        response.destroy(new Error(`a watch event exceeds ${MAX_KUBERNETES_RESPONSE_BYTES} bytes`));
    });
    const lines = createInterface({ input: response, crlfDelay: Number.POSITIVE_INFINITY });
    // readline swallows errors from its input stream, so capture them here to detect a broken
    // connection.
    let failure: Error | null = null;
    response.on('error', (error) => {
      failure = error;
    });
    for await (const line of lines) {
      if (line === '') continue;
      const { type, object } = eventSchema.parse(JSON.parse(line));
      if (type === 'ERROR') throw KubernetesApiError.of(object);
      reflector.handleEvent(type, object);
    }
    if (failure !== null) throw failure;
  }
}

/**
 * Combines several consumers of the same resource type into one sink, so that they can share a
 * single watch. The combined sink has no `trim` method, because each consumer needs different
 * fields of the objects.
 */
function combineSinks(sinks: readonly ReflectorSink[]): ReflectorSink {
  if (sinks.length === 1) return sinks[0] as ReflectorSink;
  return {
    replaceAll: (objects) => {
      for (const sink of sinks) sink.replaceAll(objects);
    },
    set: (object) => {
      for (const sink of sinks) sink.set(object);
    },
    remove: (object) => {
      for (const sink of sinks) sink.remove(object);
    },
  };
}

function failureReason(error: unknown): string {
  const code = errorCode(error);
  const text = errorText(error);
  const isSystem = /^[A-Z]/.test(code) && !text.includes(code);
  const full = isSystem ? `${code} ${text}` : text;
  return full.slice(0, MAX_REASON_CHARS);
}
