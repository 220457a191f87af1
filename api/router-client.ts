/**
 * The client of the router's API: one method for each request that a program of ours makes. All
 * methods throw `Unreachable` and `RequestRefused`.
 */

import type { JsonEndpoint } from '../core/json-endpoint.js';
import { ApiPath, fillPath } from './http-paths.js';
import { CHANGE_TIMEOUT_MS } from './limits.js';
import { POLICIES_OFF } from './policies.js';
import type { Report } from './report.js';
import {
  type ApiRequest,
  type Pairs,
  Refusal,
  RequestRefused,
  type Transport,
  Unreachable,
} from './transport.js';
import { ALLOCATOR_OFF } from './workloads.js';

const NAMES_OFF = 'the name service of this router is off (--no-dns)';

/** A DNS record of a container, or of an identifier like `weave:extern`. */
export interface NameRecord {
  readonly container: string;
  /** Fully qualified, or below the router's domain; null: the container's own name. */
  readonly name: string | null;
  readonly data:
    | { readonly address: string }
    | { readonly type: 'CNAME' | 'SRV'; readonly data: string };
}

export interface WaitOptions {
  /** null: as long as it takes. */
  readonly timeoutMs: number | null;
}

const FOREVER: WaitOptions = { timeoutMs: null };

/** How sure it is that a peer is dead. */
export interface RemovePeerOptions {
  /** Although this host can't know it: few others can be asked. */
  readonly force: boolean;
  /** It was deleted where hosts are managed: no need to wait until it has been away for long. */
  readonly isDeleted?: boolean;
}

export class RouterClient {
  readonly #transport: Transport;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /**
   * Calls a JSON endpoint that is declared in this directory.
   * @param request The query parameters of a GET endpoint, or the body of a POST endpoint.
   * @param wait Overrides the timeout of the endpoint.
   */
  async call<Request, Reply>(
    endpoint: JsonEndpoint<Request, Reply>,
    request: NoInfer<Request>,
    wait?: WaitOptions,
  ): Promise<Reply> {
    const { method, path, timeoutMs, disabledMessage } = endpoint;
    const payload =
      method === 'GET'
        ? { query: Object.entries(request as object).filter(([, value]) => value !== undefined) }
        : { json: request, timeoutMs: CHANGE_TIMEOUT_MS };
    const timeout = wait ?? (timeoutMs === undefined ? {} : { timeoutMs });
    return parseReply(await this.#call({ method, path, ...payload, ...timeout }, disabledMessage));
  }

  /** @returns whether a Weave router runs here, this version's or the original. */
  async isRunning(): Promise<boolean> {
    const isStatus = (text: string): boolean => /^ *Service: router$/m.test(text);
    try {
      return isStatus(await this.statusPage(null));
    } catch (error) {
      // A router that starts shows its status, too.
      if (error instanceof RequestRefused) return isStatus(error.message);
      if (!(error instanceof Unreachable)) throw error;
      // Only a router has the socket, and may be slow. On a port, other programs are silent, too.
      const isSocket = error.endpoints.some((endpoint) => endpoint.startsWith('/'));
      return error.reason === 'denied' || (error.reason === 'timeout' && isSocket);
    }
  }

  /** @returns null if the router is ready, else the reason why not. */
  async notReady(): Promise<string | null> {
    try {
      await this.#get(ApiPath.ready);
      return null;
    } catch (error) {
      if (error instanceof RequestRefused) return error.message;
      throw error;
    }
  }

  /**
   * @param page `peers`, `connections` …; null: the overview.
   * @returns the text for the terminal.
   */
  async statusPage(page: string | null): Promise<string> {
    return await this.#get(page === null ? ApiPath.status : fillPath(ApiPath.statusPage, page));
  }

  /** Integers above 2^53, such as `UID`, are rounded; `reportText` has them exact. */
  async report(): Promise<Report> {
    return parseReply(await this.reportText()) as Report;
  }

  async reportText(): Promise<string> {
    return await this.#call({
      method: 'GET',
      path: ApiPath.report,
      accept: 'application/json',
    });
  }

  /** @param template in Go's syntax, e.g. `{{.Router.Name}}`. */
  async renderReport(template: string): Promise<string> {
    return await this.#call({ method: 'GET', path: ApiPath.report, query: [['format', template]] });
  }

  /** @param replace forget all other targets, also if `peers` is empty. */
  async connect(
    peers: readonly string[],
    { replace }: { readonly replace: boolean },
  ): Promise<void> {
    const form: Pairs = [...peerPairs(peers), ...(replace ? ([['replace', 'true']] as const) : [])];
    await this.#change({ method: 'POST', path: ApiPath.connect, form });
  }

  /** @returns a line for each that was no target; the original tells nothing. */
  async forget(peers: readonly string[]): Promise<string> {
    return await this.#change({ method: 'POST', path: ApiPath.forget, form: peerPairs(peers) });
  }

  /** @returns the text for the terminal. */
  async policyStatus(): Promise<string> {
    return await this.#get(ApiPath.policies, POLICIES_OFF);
  }

  /** Resolves once the allocator can give addresses. */
  async waitForAllocator(): Promise<void> {
    await this.#call({ method: 'GET', path: ApiPath.ring, ...FOREVER }, ALLOCATOR_OFF);
  }

  /**
   * Takes over the address ranges of a dead peer. Refused while it may be alive.
   * @returns a line that says how many addresses came.
   */
  async removePeer(name: string, options: RemovePeerOptions): Promise<string> {
    const query: Pairs = [
      ...(options.force ? [['force', 'true'] as const] : []),
      ...(options.isDeleted === true ? [['deleted', 'true'] as const] : []),
    ];
    return await this.#change({ method: 'DELETE', path: fillPath(ApiPath.peer, name), query });
  }

  /** Gives the router's own address ranges to another peer. */
  async leaveRing(): Promise<void> {
    await this.#change({ method: 'DELETE', path: ApiPath.ownPeer });
  }

  /** @param checkAlive `container` is a container's id or name; nothing happens unless it runs. */
  async addName(
    record: NameRecord,
    { checkAlive }: { readonly checkAlive: boolean },
  ): Promise<void> {
    const request = nameRequest('PUT', record);
    const alive: Pairs = checkAlive ? [['check-alive', 'true']] : [];
    await this.#call({ ...request, query: [...request.query, ...alive] }, NAMES_OFF);
  }

  /** Idempotent. */
  async removeName(record: NameRecord): Promise<void> {
    await this.#call(nameRequest('DELETE', record), NAMES_OFF);
  }

  /** With a final dot. */
  async dnsDomain(): Promise<string> {
    return await this.#get(ApiPath.domain, NAMES_OFF);
  }

  async dnsAddress(): Promise<string> {
    return await this.#get(ApiPath.dnsAddress, NAMES_OFF);
  }

  /** `ADDRESS:PORT` */
  async dnsAddressAndPort(): Promise<string> {
    return await this.#get(ApiPath.dnsAddressAndPort, NAMES_OFF);
  }

  /**
   * Removes bridge, interfaces and rules; `stop` must follow, which removes stored state.
   * @returns how the paths of its files begin
   */
  async reset(): Promise<string> {
    return await this.#change({ method: 'POST', path: ApiPath.reset });
  }

  /** Returns before the router has stopped. */
  async stop(): Promise<void> {
    await this.#call({ method: 'POST', path: ApiPath.stop });
  }

  /** Like `stop`, for a router that takes the place of the running one. */
  async handOver(): Promise<void> {
    await this.#call({ method: 'POST', path: ApiPath.handOver });
  }

  #get(path: string, absent?: string): Promise<string> {
    return this.#call({ method: 'GET', path }, absent);
  }

  #change(request: ApiRequest, absent?: string): Promise<string> {
    return this.#call({ timeoutMs: CHANGE_TIMEOUT_MS, ...request }, absent);
  }

  /** @param absent message for a route that the router does not have. */
  async #call(
    request: ApiRequest,
    absent = `not supported by the running version: ${request.method} ${request.path}`,
  ): Promise<string> {
    const { status, body } = await this.#transport.send(request);
    if (status >= 200 && status < 300) return body;
    const text = body.trimEnd();
    const isUnknownRoute = status === Refusal.absent && (text === '' || text.startsWith('404'));
    throw new RequestRefused(status, isUnknownRoute ? absent : text || `status ${status}`);
  }
}

/** @throws {RequestRefused} if something else listens at the address that the user gave. */
function parseReply(text: string) {
  try {
    return JSON.parse(text);
  } catch {
    const reason = 'the answer is not that of a Weave router; is this its address?';
    throw new RequestRefused(Refusal.badAnswer, reason);
  }
}

const peerPairs = (peers: readonly string[]): Pairs => peers.map((peer) => ['peer', peer]);

function nameRequest(
  method: 'PUT' | 'DELETE',
  { container, name, data }: NameRecord,
): ApiRequest & { readonly query: Pairs } {
  const fqdn: Pairs = name === null ? [] : [['fqdn', name]];
  if ('address' in data) {
    return { method, path: fillPath(ApiPath.nameOf, container, data.address), query: fqdn };
  }
  const record: Pairs = [
    ['type', data.type],
    ['data', data.data],
  ];
  return { method, path: fillPath(ApiPath.namesOf, container), query: [...fqdn, ...record] };
}

/** @returns whether the component that would answer is switched off. */
export const isAbsent = (error: unknown): error is RequestRefused =>
  error instanceof RequestRefused && error.status === Refusal.absent;
