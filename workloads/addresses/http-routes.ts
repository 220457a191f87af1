/**
 * The allocator's HTTP routes. Apart from `/ipam/check`, the paths, responses and error messages
 * match Weave Net 2.
 * Source: spec/weave-net-2/ipam.md 16;
 * test/vectors/data/http-api-calls.json.
 */

import { ANONYMOUS_OWNER_ID } from '../../ipam/allocator-types.ts';
import { parseCniAttachmentId } from '../../lib/api/cni-endpoint.ts';
import { ApiPath } from '../../lib/api/http-paths.ts';
import { WorkloadEndpoints } from '../../lib/api/workload-endpoints.ts';
import { errorText, RequestError } from '../../lib/core/errors.ts';
import type { HttpRequest, HttpResponse } from '../../lib/core/http/io/http-routes.ts';
import {
  createClientDisconnectSignal,
  createGetRoute,
  isParameterTrue,
  type Route,
  sendChangeText,
  sendJson,
  sendText,
} from '../../lib/core/http/io/route-helpers.ts';
import { type Cidr, formatCidr, type Ip, parseCidr } from '../../lib/core/ip.ts';
import { formatIpv4, parseIpv4 } from '../../lib/core/numeric-ipv4.ts';
import { parseNetwork } from './address-assigner.ts';
import type { AddressService } from './address-service.ts';

/** The maximum length of an identifier. Container IDs have 64 characters. */
const MAX_IDENT_CHARS = 256;

export function createIpamApiRoutes(ipam: AddressService): Route[] {
  return [
    ...allocationRoutes(ipam).map((route) => ({ ...route, mayBlock: true })),
    ...lookupRoutes(ipam),
    {
      method: 'DELETE',
      path: ApiPath.addressOf,
      handle: async (request, reply) => {
        const address = addressOf(request);
        await prefixed('Unable to free: ', () => ipam.client.free(identOf(request), address));
        return sendText(reply, 204, '');
      },
    },
    {
      method: 'DELETE',
      path: ApiPath.addressesOf,
      handle: async (request, reply) => {
        await ipam.client.freeAll(identOf(request));
        return sendText(reply, 204, '');
      },
    },
    {
      method: 'GET',
      path: ApiPath.ring,
      mayBlock: true,
      handle: async (_request, reply) => {
        const signal = createClientDisconnectSignal(reply);
        return sendChangeText(reply, 200, '', await ipam.client.prime({ signal }));
      },
    },
    {
      method: 'GET',
      path: ApiPath.defaultSubnet,
      handle: async (_request, reply) => sendText(reply, 200, formatCidr(ipam.defaultSubnet)),
    },
    {
      method: 'GET',
      path: ApiPath.tracker,
      handle: async (_request, reply) =>
        sendText(reply, 200, ipam.keepsSources ? 'no-masq-local\n' : '\n'),
    },
    createGetRoute(WorkloadEndpoints.ipamCheck, () => ({
      problems: ipam.client.listProblems(),
    })),
  ];
}

function allocationRoutes(ipam: AddressService): Route[] {
  const parseOwner = (request: HttpRequest) => {
    return { ident: identOf(request), watched: isParameterTrue(request, 'check-alive') };
  };
  /** Verifies that the workload is running, if the client set the `check-alive` parameter. */
  const checkAlive = async ({ ident, watched }: ReturnType<typeof parseOwner>) => {
    if (watched && ident !== ANONYMOUS_OWNER_ID) await ipam.expectRunning(ident);
  };
  const allocate = async (request: HttpRequest, reply: HttpResponse, subnet: Cidr | null) => {
    const owner = parseOwner(request);
    const signal = createClientDisconnectSignal(reply);
    return await respondOrCancel(reply, async () => {
      await checkAlive(owner);
      const { cidr } = await ipam.client.allocate({ ...owner, subnet }, { signal });
      return sendText(reply, 200, formatCidr(cidr));
    });
  };
  return [
    {
      method: 'POST',
      path: ApiPath.addressesOf,
      handle: (request, reply) => allocate(request, reply, null),
    },
    {
      method: 'POST',
      path: ApiPath.cidrOf,
      handle: (request, reply) => allocate(request, reply, subnetOf(request)),
    },
    {
      method: 'PUT',
      path: ApiPath.cidrOf,
      handle: async (request, reply) => {
        const owner = parseOwner(request);
        const signal = createClientDisconnectSignal(reply);
        const optimistic = isParameterTrue(request, 'noErrorOnUnknown');
        const allocation = { ...owner, cidr: cidrOf(request), optimistic };
        return await respondOrCancel(reply, async () => {
          await prefixed('Unable to claim: ', async () => {
            await checkAlive(owner);
            await ipam.client.claim(allocation, { signal });
          });
          return sendText(reply, 204, '');
        });
      },
    },
  ];
}

function lookupRoutes(ipam: AddressService): Route[] {
  const lookup = async (request: HttpRequest, reply: HttpResponse, subnet: Cidr | null) => {
    const id = identOf(request);
    // CNI allocates addresses for each interface of a container, under the ID of that attachment.
    const attachments = ipam.client
      .list()
      .map(({ ident }) => ident)
      .filter((ident) => parseCniAttachmentId(ident)?.containerId === id);
    const cidrs = [id, ...attachments].flatMap((ident) => ipam.client.lookup(ident, subnet));
    return sendText(reply, 200, cidrs.map(formatCidr).join(' '));
  };
  return [
    {
      method: 'GET',
      path: ApiPath.addressesOf,
      handle: (request, reply) => lookup(request, reply, null),
    },
    {
      method: 'GET',
      path: ApiPath.cidrOf,
      handle: (request, reply) => lookup(request, reply, subnetOf(request)),
    },
    {
      method: 'GET',
      path: ApiPath.addresses,
      handle: async (_request, reply) => {
        const owned = ipam.client.list().map(({ ident, cidrs }) => ({
          containerid: ident,
          addrs: cidrs.map(formatCidr),
        }));
        return sendJson(reply, { owned: owned.length === 0 ? null : owned });
      },
    },
  ];
}

function identOf(request: HttpRequest): string {
  const { id } = request.params as { id: string };
  if (id.length > 0 && id.length <= MAX_IDENT_CHARS && !/[\p{Cc}\u2028\u2029]/u.test(id)) return id;
  throw new RequestError(
    'ident-invalid',
    `identifier: expected 1 to ${MAX_IDENT_CHARS} printable characters`,
  );
}

const cidrText = (request: HttpRequest): string => {
  const { ip, length } = request.params as { ip: string; length: string };
  return `${ip}/${length}`;
};

const subnetOf = (request: HttpRequest): Cidr => parseNetwork(cidrText(request));

function cidrOf(request: HttpRequest): Cidr {
  const text = cidrText(request);
  if (/^[0-9a-f.]*:/i.test(text)) {
    throw new RequestError('cidr-invalid', `invalid Non-IPv4 address not supported: ${text}`);
  }
  return parseCidrParameter(request);
}

/** Parses the path parameters `ip` and `length`. */
export function parseCidrParameter(request: HttpRequest): Cidr {
  try {
    return parseCidr(cidrText(request));
  } catch (error) {
    throw new RequestError('cidr-invalid', errorText(error));
  }
}

function addressOf(request: HttpRequest): Ip {
  const { ip } = request.params as { ip: string };
  try {
    return formatIpv4(parseIpv4(ip));
  } catch {
    throw new RequestError('ip-invalid', `invalid IP Address: ${ip.slice(0, 64)}`);
  }
}

/**
 * The error codes that indicate a cancelled request. Weave Net 2 clients expect HTTP status 200 for
 * a cancelled request.
 */
const CANCELLED: ReadonlySet<string> = new Set(['ipam-cancelled', 'ipam-leaving']);
const isCancelled = (error: unknown): boolean =>
  error instanceof RequestError && CANCELLED.has(error.code);

async function respondOrCancel(reply: HttpResponse, work: () => Promise<void>) {
  try {
    return await work();
  } catch (error) {
    if (isCancelled(error)) return sendText(reply, 200, 'cancelled');
    throw error;
  }
}

async function prefixed(prefix: string, work: () => Promise<void>): Promise<void> {
  try {
    await work();
  } catch (error) {
    if (!(error instanceof RequestError) || isCancelled(error)) throw error;
    throw new RequestError(error.code, `${prefix}${error.message}`, error.httpStatus);
  }
}
