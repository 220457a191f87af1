/**
 * Finds objects of the Kubernetes policy API that Weave Net does not enforce at all, such as
 * AdminNetworkPolicy objects, or ClusterNetworkPolicy objects whose CRD doesn't serve the supported
 * version. The kinds come from API discovery, so future kinds and versions are found too. A scan
 * costs one request if the API group is not installed.
 */
import * as z from 'zod';
import { listApiVersions, listResources } from '../client/api-discovery.js';
import { KubernetesApiError, type KubernetesClient } from '../client/client.js';
import type { PolicyWarning } from './policy-warning-reporter.js';
import { CLUSTER_POLICY_API } from './watched-resources.js';

type Client = Pick<KubernetesClient, 'requestJson'>;

/** Maximum number of objects of one kind that are reported. */
const MAX_OBJECTS = 100;

const metadataSchema = z.object({
  name: z.string(),
  namespace: z.string().default(''),
  uid: z.string().default(''),
});
const listSchema = z.object({ items: z.array(z.object({ metadata: metadataSchema })).nullish() });

interface ServedKind {
  readonly apiVersion: string;
  readonly kind: string;
  readonly resource: string;
}

/**
 * Returns a warning for each object that is not enforced, and for each kind that the router is not
 * allowed to list.
 * @throws If the API server is unavailable.
 */
export async function findUnenforcedPolicies(client: Client): Promise<PolicyWarning[]> {
  const warnings: PolicyWarning[] = [];
  for (const kind of await findUnenforcedKinds(client)) {
    warnings.push(...(await listObjects(client, kind)));
  }
  return warnings;
}

async function findUnenforcedKinds(client: Client): Promise<ServedKind[]> {
  const { group, apiVersion: supported, resource: enforced } = CLUSTER_POLICY_API;
  const served: ServedKind[] = [];
  for (const apiVersion of await listApiVersions(client, group)) {
    for (const { name, kind } of await listResources(client, `/apis/${apiVersion}`)) {
      served.push({ apiVersion, kind, resource: name });
    }
  }
  // All versions of a resource show the same objects, so one version of each is enough.
  const isSupported = served.some(
    (kind) => kind.apiVersion === supported && kind.resource === enforced,
  );
  return served.filter(
    ({ resource }, index) =>
      !(isSupported && resource === enforced) &&
      served.findIndex((other) => other.resource === resource) === index,
  );
}

async function listObjects(
  client: Client,
  { apiVersion, kind, resource }: ServedKind,
): Promise<PolicyWarning[]> {
  try {
    const list = await client.requestJson({
      method: 'GET',
      path: `/apis/${apiVersion}/${resource}`,
      // Resource version 0 lets the API server answer from its cache instead of from etcd.
      query: new URLSearchParams({ resourceVersion: '0' }),
      permission: `list ${resource}`,
    });
    return (listSchema.parse(list).items ?? []).slice(0, MAX_OBJECTS).map(({ metadata }) => ({
      object: { apiVersion, kind, ...metadata },
      message: `${kind} ${metadata.name} is not enforced, because Weave Net does not support that kind in ${apiVersion}; replace it with a ClusterNetworkPolicy of ${CLUSTER_POLICY_API.apiVersion}`,
      isIgnored: true,
    }));
  } catch (error) {
    if (!(error instanceof KubernetesApiError) || error.status !== 403) throw error;
    const message = `the cluster may have ${kind} objects, which Weave Net does not enforce; to check, it needs permission to list ${resource} in its ClusterRole`;
    return [{ object: null, message, isIgnored: true }];
  }
}
