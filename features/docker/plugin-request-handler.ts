/**
 * Implements the Docker plugin protocol, which consists of POST requests with JSON bodies. An error
 * is returned as `{"Err": TEXT}` with status 400 or 500, and the engine shows the text to the user.
 * Source: spec/weave-net-2/docker.md 1 "Routes"; Docker Engine plugin API.
 */

import * as z from 'zod';
import { MAX_BODY_BYTES } from '../../lib/api/transport.ts';
import { errorFields, errorText, RequestError, WeaveError } from '../../lib/core/errors.ts';
import {
  createRequestListener,
  type HttpRoute,
  sendResponse,
} from '../../lib/core/http/io/http-routes.ts';
import type { RequestListener } from '../../lib/core/io/http-listener.ts';
import { assertWritesAllowed } from '../../lib/core/io/write-freeze.ts';
import type { DockerContext } from './context.ts';
import type { IpamDriver } from './ipam-driver.ts';
import type { NetworkDriver } from './network-driver.ts';

/**
 * The network driver's scope. `local` means that the Weave Net routers coordinate networks across
 * hosts. `global` means that Docker's cluster coordinates them.
 */
export type DriverScope = 'local' | 'global';

const CONTENT_TYPE = 'application/vnd.docker.plugins.v1.2+json';

/**
 * The schema of an optional string field. Docker may omit an empty field or send null, and both are
 * converted to an empty string.
 */
const text = z
  .string()
  .max(4096)
  .nullish()
  .transform((value) => value ?? '');
const options = z
  .record(z.string(), z.unknown())
  .nullish()
  .transform((value) => value ?? {});
const id = (expected: string) =>
  z.string({ error: expected }).regex(/^[0-9A-Za-z]{9,128}$/, expected);
const NetworkID = id('expected a network ID');
/** Endpoint IDs are validated because they become part of interface names. */
const EndpointID = id('expected an endpoint ID');

const endpoint = z.object({ NetworkID, EndpointID });
const pools = z
  .array(z.object({ AddressSpace: text, Pool: text, Gateway: text }))
  .nullish()
  .transform((value) => value ?? []);
const createNetwork = z.object({ NetworkID, Options: options, IPv4Data: pools, IPv6Data: pools });
const createEndpoint = endpoint.extend({
  Interface: z
    .object({
      Address: text,
      AddressIPv6: text,
      MacAddress: text.refine((mac) => mac === '' || /^([0-9a-f]{2}:){5}[0-9a-f]{2}$/i.test(mac), {
        error: 'expected a MAC address like 0e:77:0a:20:00:01',
      }),
    })
    .nullish()
    .transform((value) => value ?? null),
});
const PORT_MAP = 'com.docker.network.portmap';
const PROTOCOL_NAMES: Readonly<Record<number, string>> = { 6: 'tcp', 17: 'udp' };
const port = z.int().min(0).max(65_535);
/** A published port. It is 0 if the engine has yet to choose it. Source: libnetwork, types.go. */
const portBinding = z
  .object({ Proto: z.number(), HostIP: text, HostPort: port, HostPortEnd: port.default(0) })
  .transform(({ Proto, HostIP, HostPort, HostPortEnd }) => ({
    protocol: PROTOCOL_NAMES[Proto] ?? '',
    address: HostIP,
    port: HostPortEnd > HostPort ? 0 : HostPort,
  }));
const join = endpoint.extend({
  SandboxKey: text,
  Options: z.object({ [PORT_MAP]: z.array(portBinding).nullish() }).nullish(),
});
const requestPool = z.object({ Pool: text, SubPool: text, V6: z.boolean().nullish() });
const address = z.object({ PoolID: text, Address: text });
const requestAddress = address.extend({ Options: options });

/** Returns the body of the response, or nothing for an empty object. */
type Handler = (body: unknown) => unknown;

/** Creates a handler that validates the request body against `schema` and passes it to `work`. */
function handler<T>(schema: z.ZodType<T>, work: (body: T) => unknown): Handler {
  return (body) => {
    const result = schema.safeParse(body ?? {});
    if (result.success) return work(result.data);
    const issues = result.error.issues.map(({ path, message }) =>
      path.length === 0 ? message : `${path.join('.')}: ${message}`,
    );
    throw new RequestError('request-invalid', issues.join('; '));
  };
}

function networkRoutes(
  { networks }: DockerContext,
  network: NetworkDriver,
  scope: DriverScope,
): Record<string, Handler> {
  return {
    '/NetworkDriver.GetCapabilities': () => ({ Err: '', Scope: scope, ConnectivityScope: '' }),
    '/NetworkDriver.CreateNetwork': handler(createNetwork, (request) =>
      network.createNetwork(request, scope),
    ),
    '/NetworkDriver.DeleteNetwork': handler(z.object({ NetworkID }), (request) =>
      networks.delete(request.NetworkID),
    ),
    '/NetworkDriver.AllocateNetwork': handler(z.object({ Options: options }), ({ Options }) => ({
      Err: '',
      Options,
    })),
    '/NetworkDriver.FreeNetwork': () => ({}),
    '/NetworkDriver.CreateEndpoint': handler(createEndpoint, (request) => {
      assertWritesAllowed();
      return network.createEndpoint(request, request.Interface);
    }),
    '/NetworkDriver.Join': handler(join, async (request) => ({
      Err: '',
      ...(await network.join(request, request.SandboxKey, request.Options?.[PORT_MAP] ?? [])),
    })),
    '/NetworkDriver.EndpointOperInfo': () => ({ Err: '', Value: {} }),
    '/NetworkDriver.Leave': handler(endpoint, (request) => network.leave(request.EndpointID)),
    '/NetworkDriver.DeleteEndpoint': handler(endpoint, (request) =>
      network.deleteEndpoint(request.EndpointID),
    ),
    // Cluster discovery events and published ports need no action from this driver.
    '/NetworkDriver.DiscoverNew': () => ({}),
    '/NetworkDriver.DiscoverDelete': () => ({}),
    '/NetworkDriver.ProgramExternalConnectivity': () => ({}),
    '/NetworkDriver.RevokeExternalConnectivity': () => ({}),
  };
}

export const ADDRESS_SPACES = {
  LocalDefaultAddressSpace: 'weavelocal',
  GlobalDefaultAddressSpace: 'weaveglobal',
};

function ipamRoutes(ipam: IpamDriver): Record<string, Handler> {
  return {
    '/IpamDriver.GetCapabilities': () => ({
      RequiresMACAddress: false,
      RequiresRequestReplay: false,
    }),
    '/IpamDriver.GetDefaultAddressSpaces': () => ADDRESS_SPACES,
    '/IpamDriver.RequestPool': handler(requestPool, (request) =>
      ipam.requestPool({ ...request, V6: request.V6 === true }),
    ),
    '/IpamDriver.ReleasePool': handler(z.object({ PoolID: text }), ({ PoolID }) =>
      ipam.releasePool(PoolID),
    ),
    '/IpamDriver.RequestAddress': handler(requestAddress, async (request) => {
      // A reserved address is given out again without a write by the allocator.
      assertWritesAllowed();
      return { Address: await ipam.requestAddress(request), Data: {} };
    }),
    '/IpamDriver.ReleaseAddress': handler(address, (request) => ipam.releaseAddress(request)),
  };
}

function parseBody(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new RequestError(
      'request-invalid',
      `the request body is not valid JSON: ${errorText(error)}`,
    );
  }
}

/**
 * Creates the HTTP request listener that serves the plugin protocol.
 * @param ipam The IPAM driver, or null if the engine allocates addresses itself.
 */
export function createPluginListener(
  context: DockerContext,
  scope: DriverScope,
  network: NetworkDriver,
  ipam: IpamDriver | null,
): RequestListener {
  const { counters, workloads, env } = context;
  const implemented = ipam === null ? ['NetworkDriver'] : ['NetworkDriver', 'IpamDriver'];
  const handlers: Record<string, Handler> = {
    '/Plugin.Activate': () => ({ Implements: implemented }),
    ...networkRoutes(context, network, scope),
    ...(ipam === null ? {} : ipamRoutes(ipam)),
  };
  const routes = Object.entries(handlers).map(
    ([path, handle]): HttpRoute => ({
      method: 'POST',
      path,
      handle: async ({ body }, response) => {
        counters['docker-requests'] += 1;
        // A request shows that an engine is running, and it may be about to defer its containers.
        workloads.resetEngineBackoff();
        sendResponse(response, 200, CONTENT_TYPE, JSON.stringify((await handle(body)) ?? {}));
      },
    }),
  );
  const listener = createRequestListener({
    routes,
    maxBodyBytes: MAX_BODY_BYTES,
    parseBody,
    onNoRoute: (_path, _isKnown, response) =>
      sendResponse(response, 404, 'text/plain', '404 page not found\n'),
    onError: (error, request, response) => {
      counters['docker-request-failures'] += 1;
      const isExpected = error instanceof WeaveError;
      const fields = { request, ...errorFields(error) };
      if (isExpected) env.log.warn('rejected a Docker plugin request', fields);
      else env.log.error('Docker plugin request failed', fields);
      const answer = JSON.stringify({ Err: errorText(error) });
      sendResponse(response, isExpected ? 400 : 500, CONTENT_TYPE, answer);
    },
  });
  return (request, response) => {
    // If an idle connection is closed just as the engine reuses it, the engine repeats the request
    // without its body.
    response.setHeader('Connection', 'close');
    listener(request, response);
  };
}
