/**
 * Defines the API endpoint that the CNI plugin calls. A single endpoint serves all CNI commands:
 * the request body carries the command, and the response body carries any error code.
 */

import * as z from 'zod';
import {
  CNI_CONTAINER_ID_PATTERN,
  CNI_INTERFACE_NAME_PATTERN,
  CniEndpoints,
  type CniReply,
  type CniRequest,
  MAX_NETNS_PATH_CHARS,
} from '../../lib/api/cni-endpoint.ts';
import { createPostRoute, type Route } from '../../lib/core/http/io/route-helpers.ts';

export const createCniApiRoutes = (cni: {
  run(request: CniRequest, signal: AbortSignal): Promise<CniReply>;
}): Route[] => [
  createPostRoute(
    CniEndpoints.run,
    cniRequestSchema,
    (request, signal) => cni.run(request, signal),
    // A pod waits for its own address, port and policies. It starts without waiting for
    // `workloads.json`, and no other table may keep it from starting or from being deleted.
    { mayBlock: true, skipsBarrier: true },
  ),
];

const emptyOr =
  (pattern: RegExp) =>
  (text: string): boolean =>
    text === '' || pattern.test(text);

/** The body of `POST /cni`. */
export const cniRequestSchema = z.strictObject({
  plugin: z.enum(['weave-net', 'weave-ipam']),
  command: z.enum(['ADD', 'DEL', 'CHECK', 'STATUS', 'GC']),
  // Reject container IDs that contain a colon. The router reserves such IDs for addresses that it
  // allocates for other purposes, and a CNI request must not be able to release those addresses.
  containerId: z
    .string()
    .refine(
      emptyOr(CNI_CONTAINER_ID_PATTERN),
      'expected at most 128 letters, digits, "_", "." and "-"',
    ),
  netns: z
    .string()
    .max(MAX_NETNS_PATH_CHARS)
    .refine(emptyOr(/^\/[^\0]*$/), 'expected a path'),
  ifName: z.string().refine(emptyOr(CNI_INTERFACE_NAME_PATTERN), 'expected an interface name'),
  config: z.record(z.string(), z.unknown()),
  pod: z.string().max(512).optional(),
  arguments: z
    .strictObject({ ip: z.string().max(64).optional(), mac: z.string().max(64).optional() })
    .optional(),
  ipamResult: z.unknown().optional(),
});
