/**
 * The HTTP routes behind `weave attach`, `detach`, `ps`, `expose` and `hide`, and the schemas of
 * their requests. The messages in the schemas are shown to users.
 */

import * as z from 'zod';
import { ApiPath } from '../lib/api/http-paths.ts';
import {
  MAX_ADDRESSES_PER_REQUEST,
  MAX_ATTACH_TARGET_LENGTH,
  MAX_DNS_NAMES_PER_REQUEST,
} from '../lib/api/transport.ts';
import { ADDRESS_SPEC_PATTERN, WorkloadEndpoints } from '../lib/api/workload-endpoints.ts';
import { parseHostName } from '../lib/core/domain-name.ts';
import { errorText, RequestError } from '../lib/core/errors.ts';
import {
  createGetRoute,
  createPostRoute,
  parseBooleanParameter,
  type Route,
  sendText,
} from '../lib/core/http/io/route-helpers.ts';
import { formatCidr } from '../lib/core/ip.ts';
import type { Problem } from '../lib/core/problem.ts';
import { createIpamApiRoutes, parseCidrParameter } from './addresses/http-routes.ts';
import type { AttachService } from './attach-service.ts';
import type { FeatureContext } from './context.ts';
import { createDnsNameRoutes } from './names/http-routes.ts';
import { EXPECTED_TARGET } from './registry/workload-interface-manager.ts';

const EXPECTED =
  'expected an address with a prefix length (10.2.1.5/24), net:default or net:10.2.1.0/24';
const addressText = z.string(EXPECTED).regex(ADDRESS_SPEC_PATTERN, EXPECTED);
const targetText = z
  .string(EXPECTED_TARGET)
  .min(1, EXPECTED_TARGET)
  .max(MAX_ATTACH_TARGET_LENGTH, `expected at most ${MAX_ATTACH_TARGET_LENGTH} characters`);
const addressList = z
  .array(addressText, 'expected a list of addresses')
  .max(MAX_ADDRESSES_PER_REQUEST, `expected at most ${MAX_ADDRESSES_PER_REQUEST} addresses`);

/** This schema only limits the name's length. Its syntax is checked later. */
const nameText = z.string().min(1, 'expected a name').max(254, 'expected at most 254 characters');

const attachRequest = z.strictObject({
  target: targetText,
  addresses: addressList,
  options: z
    .strictObject({
      multicastRoute: z.boolean().default(true),
      gateway: z.boolean().default(false),
      anycast: z.boolean().default(false),
      names: z
        .array(nameText, 'expected a list of names')
        .max(MAX_DNS_NAMES_PER_REQUEST)
        .nullable()
        .default([]),
      hosts: z
        .strictObject({
          own: z.boolean(),
          others: z
            .array(
              z
                .string()
                .regex(
                  /^[\da-f.:]+\t[\w.-]{1,254}$/i,
                  'expected an /etc/hosts entry (an address, a tab and a name)',
                ),
            )
            .max(MAX_DNS_NAMES_PER_REQUEST),
        })
        .nullable()
        .default(null),
    })
    .prefault({}),
});

const detachRequest = z.strictObject({ target: targetText, addresses: addressList });

const exposeRequest = z.strictObject({
  addresses: addressList,
  masquerade: z.boolean().default(true),
  open: z.boolean().default(true),
  anycast: z.boolean().default(false),
});

const hideRequest = z.strictObject({ addresses: addressList });

/**
 * Returns the HTTP routes for workloads, IPAM and DNS. The IPAM and DNS routes are omitted if the
 * corresponding service is null.
 */
export function createWorkloadApiRoutes({ attachments, ipam, names }: FeatureContext): Route[] {
  return [
    ...(ipam === null ? [] : createIpamApiRoutes(ipam)),
    ...(names === null ? [] : createDnsNameRoutes(names)),
    ...legacyExposeRoutes(attachments),
    createPostRoute(
      WorkloadEndpoints.expose,
      exposeRequest,
      ({ addresses, ...options }, signal) => attachments.expose(addresses, { ...options, signal }),
      { mayBlock: true },
    ),
    createPostRoute(WorkloadEndpoints.hide, hideRequest, ({ addresses }) =>
      attachments.hide(addresses),
    ),
    createGetRoute(WorkloadEndpoints.exposures, async () => ({
      exposures: await attachments.exposures(),
    })),
    createPostRoute(
      WorkloadEndpoints.attach,
      attachRequest,
      async ({ target, addresses, options }, signal) => {
        const names = options.names?.map(hostName) ?? null;
        const attached = await attachments.attach(target, addresses, { ...options, names, signal });
        if (!options.gateway) return attached;
        const gateway = await attachments.configureGateway(target, { signal });
        return { ...attached, ...gateway, changed: attached.changed || gateway.changed };
      },
      { mayBlock: true },
    ),
    createPostRoute(WorkloadEndpoints.detach, detachRequest, ({ target, addresses }) =>
      attachments.detach(target, addresses),
    ),
    createGetRoute(WorkloadEndpoints.attachments, async () => ({
      attachments: await attachments.list(),
    })),
  ];
}

/** Returns the HTTP endpoint that `weave doctor` calls to check the bridge ports of VMs. */
export const createVmCheckRoute = (check: () => Promise<readonly Problem[]>): Route =>
  createPostRoute(WorkloadEndpoints.vmCheck, z.strictObject({}), async () => ({
    checks: await check(),
  }));

/**
 * Returns the `/expose` HTTP routes that are compatible with Weave Net 2, including its status
 * codes and error messages.
 */
function legacyExposeRoutes(attachments: AttachService): Route[] {
  return [
    {
      method: 'POST',
      path: ApiPath.exposeCidr,
      parameters: ['skipNAT'],
      handle: async (request, reply) => {
        const cidr = formatCidr(parseCidrParameter(request));
        const masquerade = !parseBooleanParameter(request, 'skipNAT');
        try {
          await attachments.expose([cidr], { masquerade, open: true });
        } catch (error) {
          if (error instanceof RequestError) throw error;
          throw new RequestError('expose-failed', `unable to expose: ${errorText(error)}`, 500);
        }
        return sendText(reply, 204, '');
      },
    },
    {
      method: 'DELETE',
      path: ApiPath.exposeCidr,
      handle: async (request, reply) => {
        await attachments.hide([formatCidr(parseCidrParameter(request))]);
        return sendText(reply, 204, '');
      },
    },
  ];
}

function hostName(text: string): string {
  try {
    return parseHostName(text);
  } catch (error) {
    throw new RequestError('name-invalid', errorText(error));
  }
}
