/**
 * Implements the Docker plugin protocol, which consists of POST requests with JSON bodies. An error
 * is returned as `{"Err": TEXT}` with status 400 or 500, and the engine shows the text to the user.
 * Source: docs/weave-net-2/docker.md 1 "Routes"; Docker Engine plugin API.
 */
import type { RequestListener } from 'node:http';
import * as z from 'zod';
import { MAX_BODY_BYTES } from '../../lib/api/transport.js';
import { errorCode, errorText, RequestError, WeaveError } from '../../lib/core/errors.js';
import {
  createRequestListener,
  type HttpRoute,
  sendResponse,
} from '../../lib/core/http/io/http-routes.js';
import type { Logger } from '../../lib/core/log.js';
import type { IpamDriver } from './ipam-driver.js';
import type { NetworkDriver } from './network-driver.js';

export interface PluginServerOptions {
  /**
   * The network driver's scope. `local` means that the Weave Net routers coordinate networks across
   * hosts. `global` means that Docker's cluster coordinates them.
   */
  readonly scope: 'local' | 'global';
}

export interface PluginServerDeps {
  readonly network: NetworkDriver;
  /** The IPAM driver, or null if the engine allocates addresses itself. */
  readonly ipam: IpamDriver | null;
  readonly counters: PluginCounters;
  readonly onRequest: () => void;
  readonly log: Logger;
}

export interface PluginCounters {
  'docker-requests': number;
  'docker-request-failures': number;
}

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
const createNetwork = z.object({
  NetworkID,
  Options: options,
  IPv4Data: z
    .array(z.object({ AddressSpace: text, Pool: text, Gateway: text }))
    .nullish()
    .transform((value) => value ?? []),
});
const createEndpoint = endpoint.extend({
  Interface: z
    .object({
      Address: text,
      MacAddress: text.refine((mac) => mac === '' || /^([0-9a-f]{2}:){5}[0-9a-f]{2}$/i.test(mac), {
        error: 'expected a MAC address like 0e:77:0a:20:00:01',
      }),
    })
    .nullish()
    .transform((value) => value ?? null),
});
const join = endpoint.extend({ SandboxKey: text });
const requestPool = z.object({ Pool: text, SubPool: text, V6: z.boolean().nullish() });
const address = z.object({ PoolID: text, Address: text });
const requestAddress = address.extend({ Options: options });

type Handler = (body: unknown) => object | null | Promise<object | null>;

/** Creates a handler that validates the request body against `schema` and passes it to `work`. */
function handler<T>(schema: z.ZodType<T>, work: (body: T) => ReturnType<Handler>): Handler {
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
  network: NetworkDriver,
  scope: PluginServerOptions['scope'],
): Record<string, Handler> {
  return {
    '/NetworkDriver.GetCapabilities': () => ({ Err: '', Scope: scope, ConnectivityScope: '' }),
    '/NetworkDriver.CreateNetwork': handler(createNetwork, async (request) => {
      await network.createNetwork(request, scope);
      return {};
    }),
    '/NetworkDriver.DeleteNetwork': handler(z.object({ NetworkID }), (request) => {
      network.deleteNetwork(request.NetworkID);
      return {};
    }),
    '/NetworkDriver.AllocateNetwork': handler(z.object({ Options: options }), ({ Options }) => ({
      Err: '',
      Options,
    })),
    '/NetworkDriver.FreeNetwork': () => ({}),
    '/NetworkDriver.CreateEndpoint': handler(createEndpoint, async (request) => ({
      Err: '',
      Interface: await network.createEndpoint(request, request.Interface),
    })),
    '/NetworkDriver.Join': handler(join, (request) => ({
      Err: '',
      ...network.join(request, request.SandboxKey),
    })),
    '/NetworkDriver.EndpointOperInfo': () => ({ Err: '', Value: {} }),
    '/NetworkDriver.Leave': handler(endpoint, (request) => {
      network.leave(request.EndpointID);
      return {};
    }),
    '/NetworkDriver.DeleteEndpoint': handler(endpoint, async (request) => {
      await network.deleteEndpoint(request.EndpointID);
      return {};
    }),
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
    '/IpamDriver.ReleasePool': handler(z.object({ PoolID: text }), ({ PoolID }) => {
      ipam.releasePool(PoolID);
      return {};
    }),
    '/IpamDriver.RequestAddress': handler(requestAddress, async (request) => ({
      Address: await ipam.requestAddress(request),
      Data: {},
    })),
    '/IpamDriver.ReleaseAddress': handler(address, async (request) => {
      await ipam.releaseAddress(request);
      return {};
    }),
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

/** Creates the HTTP request listener that serves the plugin protocol. */
export function createPluginListener(
  { scope }: PluginServerOptions,
  { network, ipam, counters, onRequest, log }: PluginServerDeps,
): RequestListener {
  const implemented = ipam === null ? ['NetworkDriver'] : ['NetworkDriver', 'IpamDriver'];
  const handlers: Record<string, Handler> = {
    '/Plugin.Activate': () => ({ Implements: implemented }),
    ...networkRoutes(network, scope),
    ...(ipam === null ? {} : ipamRoutes(ipam)),
  };
  const routes = Object.entries(handlers).map(
    ([path, handle]): HttpRoute => ({
      method: 'POST',
      path,
      handle: async ({ body }, response) => {
        counters['docker-requests'] += 1;
        onRequest();
        sendResponse(response, 200, CONTENT_TYPE, JSON.stringify(await handle(body)));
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
      const fields = { request, code: errorCode(error), error: errorText(error) };
      if (isExpected) log.warn('rejected a Docker plugin request', fields);
      else log.error('Docker plugin request failed', fields);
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
