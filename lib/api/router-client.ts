/**
 * Client for the router's HTTP API. Requests throw `RouterUnreachableError` if there is no
 * response, and `ApiResponseError` if the router returns an error.
 */

import type { JsonEndpoint } from '../core/http/json-endpoint.ts';
import { ApiPath, fillPathPlaceholders } from './http-paths.ts';
import { POLICIES_DISABLED_MESSAGE } from './network-policy-endpoints.ts';
import { fromServedReport } from './report-layout.ts';
import type { RouterStatusReport } from './status-report.ts';
import {
  API_WRITE_REQUEST_TIMEOUT_MS,
  ApiErrorStatus,
  type ApiRequest,
  ApiResponseError,
  type KeyValuePairs,
  type RouterApiTransport,
  RouterUnreachableError,
} from './transport.ts';
import { IPAM_DISABLED_MESSAGE } from './workload-endpoints.ts';

const DNS_DISABLED = 'DNS is disabled on this router (--no-dns)';

export interface ResetReply {
  /** The path prefix of the state files, which are deleted when the router stops. */
  readonly dbPrefix: string;
  /** A message for each Docker network that could not be removed. */
  readonly problems: readonly string[];
}

/**
 * A DNS record and the container that it belongs to. Records that do not belong to a real container
 * use a placeholder ID such as `weave:extern`.
 */
export interface ContainerDnsRecord {
  readonly container: string;
  /**
   * The DNS name, either fully qualified or relative to the router's domain. If null, the
   * container's name is used.
   */
  readonly name: string | null;
  readonly data:
    | { readonly address: string }
    | { readonly type: 'CNAME' | 'SRV'; readonly data: string };
}

/** The reply of a Weave Net 2 route that changes state. */
export interface TextChangeReply {
  readonly text: string;
  readonly changed: boolean;
}

/**
 * Options for removing a peer and reclaiming its IP addresses. Normally the router first checks
 * that the peer is permanently gone. These options skip parts of that check.
 */
export interface RemovePeerOptions {
  /** Whether to remove the peer even if too few hosts are reachable to confirm that it is down. */
  readonly force: boolean;
  /**
   * Whether an orchestrator such as Kubernetes has deleted the host. If so, the peer can be removed
   * immediately, instead of only after it has been unreachable for several minutes.
   */
  readonly isDeleted?: boolean;
}

export class RouterClient {
  readonly #transport: RouterApiTransport;

  constructor(transport: RouterApiTransport) {
    this.#transport = transport;
  }

  /**
   * Calls a JSON endpoint of the router's API and returns the parsed reply.
   * @param request The query parameters of a GET endpoint, or the body of a POST endpoint.
   * @param wait Overrides the endpoint's timeout.
   */
  async call<Request, Reply>(
    endpoint: JsonEndpoint<Request, Reply>,
    request: NoInfer<Request>,
  ): Promise<Reply> {
    const { method, path, timeoutMs, disabledMessage } = endpoint;
    const payload =
      method === 'GET'
        ? { query: Object.entries(request as object).filter(([, value]) => value !== undefined) }
        : { json: request, timeoutMs: API_WRITE_REQUEST_TIMEOUT_MS };
    const timeout = timeoutMs === undefined ? {} : { timeoutMs };
    const { text } = await this.#send({ method, path, ...payload, ...timeout }, disabledMessage);
    return parseReply(text);
  }

  /** Reports whether a Weave Net router of any version is running on this host. */
  async isRunning(): Promise<boolean> {
    const isStatus = (text: string): boolean => /^ *Service: router$/m.test(text);
    try {
      return isStatus(await this.statusView(null));
    } catch (error) {
      // A router that is still starting returns an error whose body is the status text.
      if (error instanceof ApiResponseError) return isStatus(error.message);
      if (!(error instanceof RouterUnreachableError)) throw error;
      return error.isRouterPresent;
    }
  }

  /** Returns the reason why the router is not ready, or null if it is ready. */
  async notReadyReason(): Promise<string | null> {
    try {
      await this.#get(ApiPath.ready);
      return null;
    } catch (error) {
      if (error instanceof ApiResponseError) return error.message;
      throw error;
    }
  }

  /**
   * Returns the text of `weave status`.
   * @param page A view such as `peers` or `connections`, or null for the main status.
   */
  async statusView(page: string | null): Promise<string> {
    return await this.#get(
      page === null ? ApiPath.status : fillPathPlaceholders(ApiPath.statusPage, page),
    );
  }

  /**
   * Fetches the report. Integers above 2^53, such as `uid`, lose precision. Use `reportText` if
   * exact values are needed.
   */
  async report(): Promise<RouterStatusReport> {
    return fromServedReport(parseReply(await this.reportText()));
  }

  async reportText(): Promise<string> {
    const { text } = await this.#send({
      method: 'GET',
      path: ApiPath.report,
      accept: 'application/json',
    });
    return text;
  }

  /** Renders the report with a Go template, such as `{{.Router.Name}}`. */
  async renderReport(template: string): Promise<string> {
    const { text } = await this.#send({
      method: 'GET',
      path: ApiPath.report,
      query: [['format', template]],
    });
    return text;
  }

  /**
   * Adds peers for the router to dial. With `replace`, all existing targets are removed first, even
   * if `peers` is empty. Returns whether the list of targets changed.
   */
  async connect(
    peers: readonly string[],
    { replace }: { readonly replace: boolean },
  ): Promise<boolean> {
    const form = [...peerPairs(peers), ...flagPair('replace', replace)];
    return (await this.#sendChange({ method: 'POST', path: ApiPath.connect, form })).changed;
  }

  /**
   * Stops the router from dialling the given peers. Returns a message with one line for each of
   * these peers that was not in the router's peer list. A Weave Net 2 router always returns an
   * empty string.
   */
  async forget(peers: readonly string[]): Promise<TextChangeReply> {
    return await this.#sendChange({
      method: 'POST',
      path: ApiPath.forget,
      form: peerPairs(peers),
    });
  }

  /** Returns the text of `weave status npc`. */
  async policyStatus(): Promise<string> {
    return await this.#get(ApiPath.policies, POLICIES_DISABLED_MESSAGE);
  }

  /** Waits until IPAM is ready to allocate addresses. Returns false if it already was. */
  async waitForAllocator(): Promise<boolean> {
    const request = { method: 'GET', path: ApiPath.ring, timeoutMs: null } as const;
    return (await this.#sendChange(request, IPAM_DISABLED_MESSAGE)).changed;
  }

  /**
   * Takes over the address ranges of a dead peer. Returns a message that states how many addresses
   * were reclaimed. The router rejects the request if the peer may still be running.
   */
  async removePeer(name: string, options: RemovePeerOptions): Promise<TextChangeReply> {
    const query = [...flagPair('force', options.force), ...flagPair('deleted', options.isDeleted)];
    return await this.#sendChange({
      method: 'DELETE',
      path: fillPathPlaceholders(ApiPath.peer, name),
      query,
    });
  }

  /** Transfers this router's address ranges to another peer. */
  async leaveRing(): Promise<void> {
    await this.#sendChange({ method: 'DELETE', path: ApiPath.ownPeer });
  }

  /**
   * Adds a DNS record, and returns whether it is new. With `checkAlive`, the record is only added
   * if its container is running.
   */
  async addDnsRecord(
    record: ContainerDnsRecord,
    { checkAlive }: { readonly checkAlive: boolean },
  ): Promise<boolean> {
    const request = nameRequest('PUT', record);
    const query = [...request.query, ...flagPair('check-alive', checkAlive)];
    return (await this.#sendChange({ ...request, query }, DNS_DISABLED)).changed;
  }

  /** Removes a DNS record, and returns whether it existed. */
  async removeDnsRecord(record: ContainerDnsRecord): Promise<boolean> {
    return (await this.#sendChange(nameRequest('DELETE', record), DNS_DISABLED)).changed;
  }

  /** Returns the router's DNS domain, with a trailing dot. */
  async dnsDomain(): Promise<string> {
    return await this.#get(ApiPath.domain, DNS_DISABLED);
  }

  async dnsAddress(): Promise<string> {
    return await this.#get(ApiPath.dnsAddress, DNS_DISABLED);
  }

  /** Returns the DNS server's address as `ADDRESS:PORT`. */
  async dnsAddressAndPort(): Promise<string> {
    return await this.#get(ApiPath.dnsAddressAndPort, DNS_DISABLED);
  }

  /**
   * Removes the bridge, interfaces and firewall rules. The caller must then call `stop`, which
   * deletes the state files.
   */
  async reset(): Promise<ResetReply> {
    const { text } = await this.#sendChange({ method: 'POST', path: ApiPath.reset });
    return parseReply(text) as ResetReply;
  }

  /** Asks the router to stop, without waiting for it to exit. */
  async stop(): Promise<void> {
    await this.#send({ method: 'POST', path: ApiPath.stop });
  }

  /**
   * Asks the router to exit so that a new router process can take its place.
   * @param linger Whether the router should keep forwarding until that process is ready.
   */
  async handOver({ linger = false } = {}): Promise<void> {
    const query = flagPair('linger', linger);
    await this.#send({ method: 'POST', path: ApiPath.handOver, query });
  }

  async #get(path: string, unknownRouteMessage?: string): Promise<string> {
    return (await this.#send({ method: 'GET', path }, unknownRouteMessage)).text;
  }

  async #sendChange(request: ApiRequest, unknownRouteMessage?: string): Promise<TextChangeReply> {
    const timed = { timeoutMs: API_WRITE_REQUEST_TIMEOUT_MS, ...request };
    return await this.#send(timed, unknownRouteMessage);
  }

  /**
   * Sends a request and returns the successful response.
   * @param unknownRouteMessage The error message to use if the router does not have this route.
   */
  async #send(
    request: ApiRequest,
    unknownRouteMessage = `the running router does not support ${request.method} ${request.path}`,
  ): Promise<TextChangeReply> {
    const { status, body, isUnchanged } = await this.#transport.send(request);
    if (status >= 200 && status < 300) return { text: body, changed: !isUnchanged };
    const text = body.trimEnd();
    const isUnknownRoute =
      status === ApiErrorStatus.absent && (text === '' || text.startsWith('404'));
    throw new ApiResponseError(
      status,
      isUnknownRoute ? unknownRouteMessage : text || `status ${status}`,
    );
  }
}

/**
 * Parses a JSON response.
 * @throws {ApiResponseError} If it is not JSON, which means that the server is not a Weave router.
 */
function parseReply(text: string) {
  try {
    return JSON.parse(text);
  } catch {
    const reason = 'the response did not come from a Weave router; check the address';
    throw new ApiResponseError(ApiErrorStatus.badAnswer, reason);
  }
}

/** Encodes a boolean parameter, which is omitted when false. */
const flagPair = (name: string, isSet = false): KeyValuePairs => (isSet ? [[name, 'true']] : []);

const peerPairs = (peers: readonly string[]): KeyValuePairs => peers.map((peer) => ['peer', peer]);

function nameRequest(
  method: 'PUT' | 'DELETE',
  { container, name, data }: ContainerDnsRecord,
): ApiRequest & { readonly query: KeyValuePairs } {
  const fqdn: KeyValuePairs = name === null ? [] : [['fqdn', name]];
  if ('address' in data) {
    return {
      method,
      path: fillPathPlaceholders(ApiPath.nameOf, container, data.address),
      query: fqdn,
    };
  }
  const record: KeyValuePairs = [
    ['type', data.type],
    ['data', data.data],
  ];
  return {
    method,
    path: fillPathPlaceholders(ApiPath.namesOf, container),
    query: [...fqdn, ...record],
  };
}

/** Reports whether a request failed because the feature is disabled on the router. */
export const isFeatureDisabledError = (error: unknown): error is ApiResponseError =>
  error instanceof ApiResponseError && error.status === ApiErrorStatus.absent;
