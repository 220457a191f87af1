/** Keeps this node's EndpointSlices on the API server in sync with the desired state. */
import * as z from 'zod';
import { KubernetesApiError, type KubernetesClient } from '../client/client.js';
import {
  formatEndpointSliceNodeLabel,
  type ServiceEndpointSlice,
} from './annotated-service-cache.js';
import { runWithConcurrencyLimit } from './concurrency-limit.js';
import { MAX_CONCURRENT_API_REQUESTS } from './pod-api.js';

const GROUP = '/apis/discovery.k8s.io/v1';
const NOT_FOUND = 404;
const UNKNOWN_CONTENT = '';

const listSchema = z.object({
  items: z.array(z.object({ metadata: z.object({ namespace: z.string(), name: z.string() }) })),
});

const slicePath = ({ namespace, name }: { readonly namespace: string; readonly name: string }) =>
  `${GROUP}/namespaces/${encodeURIComponent(namespace)}/endpointslices/${encodeURIComponent(name)}`;

/**
 * Writes and deletes this node's EndpointSlices. A call that fails with an API error can safely be
 * retried.
 */
export class EndpointSliceWriter {
  readonly #client: Pick<KubernetesClient, 'requestJson'>;
  readonly #nodeName: string;
  /**
   * The JSON last written for each slice, keyed by API path. Null until the existing slices have
   * been listed.
   */
  #writtenSlices: Map<string, string> | null = null;

  constructor(client: Pick<KubernetesClient, 'requestJson'>, nodeName: string) {
    this.#client = client;
    this.#nodeName = nodeName;
  }

  /**
   * Creates or updates the given EndpointSlices, and deletes all other slices that this node has
   * created. If one request fails, for example because of a namespace quota, the remaining slices
   * are still processed.
   */
  async write(slices: readonly ServiceEndpointSlice[]): Promise<void> {
    const written = await this.#listOwnSlices();
    const wanted = new Map(slices.map((slice) => [slicePath(slice.metadata), slice]));
    const paths = [...new Set([...wanted.keys(), ...written.keys()])];
    await runWithConcurrencyLimit(paths, MAX_CONCURRENT_API_REQUESTS, async (path) => {
      const value = wanted.get(path);
      if (value !== undefined && written.get(path) === JSON.stringify(value)) return;
      // A request that fails may still have taken effect.
      written.set(path, UNKNOWN_CONTENT);
      if (value === undefined) {
        await this.#delete(path);
        written.delete(path);
      } else {
        await this.#apply(path, value);
        written.set(path, JSON.stringify(value));
      }
    });
  }

  async #apply(path: string, value: ServiceEndpointSlice): Promise<void> {
    await this.#client.requestJson({
      method: 'PATCH',
      path,
      permission: 'patch endpointslices',
      query: new URLSearchParams({ fieldManager: 'weave-net', force: 'true' }),
      body: { type: 'application/apply-patch+yaml', value },
    });
  }

  async #delete(path: string): Promise<void> {
    const call = { method: 'DELETE', path, permission: 'delete endpointslices' } as const;
    await this.#client.requestJson(call).catch((error: unknown) => {
      if (!(error instanceof KubernetesApiError) || error.status !== NOT_FOUND) throw error;
    });
  }

  async #listOwnSlices(): Promise<Map<string, string>> {
    if (this.#writtenSlices !== null) return this.#writtenSlices;
    const found = await this.#client.requestJson({
      method: 'GET',
      path: `${GROUP}/endpointslices`,
      permission: 'list endpointslices',
      query: new URLSearchParams({ labelSelector: formatEndpointSliceNodeLabel(this.#nodeName) }),
    });
    const paths = listSchema.parse(found).items.map(({ metadata }) => slicePath(metadata));
    this.#writtenSlices = new Map(paths.map((path) => [path, UNKNOWN_CONTENT]));
    return this.#writtenSlices;
  }
}
