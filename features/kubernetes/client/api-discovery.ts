/**
 * Finds out which resource types the API server serves. Every authenticated client may use these
 * endpoints, so they need no RBAC rule.
 * Source: The Kubernetes API, "Discovery API".
 */

import * as z from 'zod';
import { getObject, type JsonClient } from './client.ts';

const groupSchema = z.object({ versions: z.array(z.object({ groupVersion: z.string() })) });
/** A resource's `name` is the plural that is used in URLs, such as `pods`. */
const resourcesSchema = z.object({
  resources: z.array(z.object({ name: z.string(), kind: z.string() })),
});

/**
 * Returns the versions of an API group in the form `GROUP/VERSION`, with the preferred version
 * first. The list is empty if the group is not installed.
 */
export async function listApiVersions(client: JsonClient, group: string): Promise<string[]> {
  const path = `/apis/${group}`;
  const found = await getObject(client, groupSchema, path, `get ${path}`);
  return found?.versions.map((version) => version.groupVersion) ?? [];
}

/**
 * Returns the resource types under a path such as `/apis/apps/v1`, without their subresources. The
 * list is empty if that API version is not installed.
 */
export async function listResources(client: JsonClient, path: string) {
  const found = await getObject(client, resourcesSchema, path, `get ${path}`);
  return found?.resources.filter(({ name }) => !name.includes('/')) ?? [];
}
