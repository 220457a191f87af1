/**
 * The name service's HTTP routes. Error messages match Weave Net 2.
 * Source: spec/weave-net-2/weavedns.md 11, test/vectors/data/http-api-calls.json.
 */

import {
  compareNameEntriesForDisplay,
  type DnsNameEntry,
  MAX_CONTAINER_ID_CHARS,
} from '../../dns/name-entry.ts';
import type { DnsEntryFilter } from '../../dns/name-registry.ts';
import {
  type DnsRecordData,
  parseAddressRecord,
  parseDnsRecordData,
} from '../../dns/record-data.ts';
import { ApiPath } from '../../lib/api/http-paths.ts';
import { assertAssignableAddress } from '../../lib/core/cidr-validation.ts';
import { parseHostName } from '../../lib/core/domain-name.ts';
import { DecodeError, RequestError } from '../../lib/core/errors.ts';
import type { HttpRequest, HttpResponse } from '../../lib/core/http/io/http-routes.ts';
import {
  getParameterValues,
  parseBooleanParameter,
  type Route,
  sendChangeText,
  sendText,
} from '../../lib/core/http/io/route-helpers.ts';
import { parseIp, toHostCidr } from '../../lib/core/ip.ts';
import type { NameService } from './name-service.ts';

interface NamePathParams {
  readonly container?: string;
  readonly ip?: string;
}

export function createDnsNameRoutes(names: NameService): Route[] {
  const text = (path: string, value: () => string): Route => ({
    method: 'GET',
    path,
    handle: async (_request, reply) => sendText(reply, 200, value()),
  });
  const add = (request: HttpRequest, reply: HttpResponse) => addName(names, request, reply);
  const remove = async (request: HttpRequest, reply: HttpResponse) =>
    sendChangeText(reply, 204, '', await names.remove(filterOf(request)));
  return [
    text(ApiPath.domain, () => names.domain),
    text(ApiPath.dnsAddress, () => names.server.address()),
    text(ApiPath.dnsAddressAndPort, () => names.server.addressAndPort()),
    ...[ApiPath.nameOf, ApiPath.namesOf].map(
      (path): Route => ({
        method: 'PUT',
        path,
        parameters: ['fqdn', 'type', 'data', 'check-alive'],
        handle: add,
      }),
    ),
    // The DELETE routes list their parameters, so that any other parameter is rejected. If a
    // misspelt filter were ignored, the request would delete too many DNS records.
    ...[ApiPath.nameOf, ApiPath.namesOf, ApiPath.names].map(
      (path): Route => ({
        method: 'DELETE',
        path,
        parameters: ['fqdn', 'type', 'data'],
        handle: remove,
      }),
    ),
    {
      method: 'GET',
      path: ApiPath.names,
      handle: (request, reply) => listNames(names, request, reply),
    },
  ];
}

async function addName(names: NameService, request: HttpRequest, reply: HttpResponse) {
  const { container = '' } = request.params as NamePathParams;
  const record = recordOf(request);
  if (record === undefined) {
    throw new RequestError(
      'record-missing',
      'expected an address in the path, or the parameters type and data',
    );
  }
  if (container.length > MAX_CONTAINER_ID_CHARS) {
    throw new RequestError(
      'container-invalid',
      `container: expected at most ${MAX_CONTAINER_ID_CHARS} characters`,
    );
  }
  if (record.type === 'A' || record.type === 'AAAA')
    assertAssignableAddress(toHostCidr(parseIp(record.data)));
  const checkAlive = parseBooleanParameter(request, 'check-alive');
  const changed = await names.add(container, record, nameOf(request) ?? null, { checkAlive });
  return sendChangeText(reply, 204, '', changed);
}

async function listNames(names: NameService, request: HttpRequest, reply: HttpResponse) {
  if (request.headers.accept !== 'application/json') return sendText(reply, 405, '');
  const entries = [...names.list()].sort(compareNameEntriesForDisplay).map(viewOf);
  return sendText(reply, 200, `${entries.length === 0 ? 'null' : JSON.stringify(entries)}\n`);
}

const viewOf = (entry: DnsNameEntry) => ({
  ContainerID: entry.containerId,
  Origin: entry.origin,
  // Use Weave Net 2's `Addr` field for A records. Weave Net 2 had no other record types, so those
  // are described by `Type` and `Data`.
  ...(entry.type === 'A' ? { Addr: entry.data } : { Type: entry.type, Data: entry.data }),
  Hostname: entry.hostname,
  Version: entry.version,
  Tombstone: entry.tombstone,
});

/**
 * Returns the filter that selects the DNS records to remove for a DELETE request. Parameters are
 * read from both the query string and the form body.
 */
function filterOf(request: HttpRequest): DnsEntryFilter {
  const { container } = request.params as NamePathParams;
  const hostname = nameOf(request);
  const record = recordOf(request);
  return {
    ...(hostname === undefined ? {} : { hostname }),
    ...(container === undefined ? {} : { containerId: container }),
    ...(record === undefined ? {} : { record }),
  };
}

function nameOf(request: HttpRequest): string | undefined {
  const [fqdn = ''] = getParameterValues(request, 'fqdn');
  return fqdn === '' ? undefined : checked(() => parseHostName(fqdn));
}

function recordOf(request: HttpRequest): DnsRecordData | undefined {
  const { ip } = request.params as NamePathParams;
  if (ip !== undefined) {
    return checked(
      () => parseAddressRecord(ip),
      () => `invalid IP Address: ${ip}`,
    );
  }
  const [type] = getParameterValues(request, 'type');
  const [data] = getParameterValues(request, 'data');
  if (type !== undefined) return checked(() => parseDnsRecordData(type, data ?? ''));
  if (data === undefined) return undefined;
  throw new RequestError('record-missing', 'the parameter data needs the parameter type');
}

function checked<T>(parse: () => T, text?: () => string): T {
  try {
    return parse();
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    throw new RequestError(error.code, text?.() ?? error.message);
  }
}
