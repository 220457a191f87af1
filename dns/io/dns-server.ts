/**
 * This host's DNS server. It connects the state machines to sockets, upstream resolvers and timers.
 * `handleQuery` processes each query in this order:
 *
 * 1. If the client is not allowed, it gets a REFUSED response. These responses are rate-limited.
 * 2. The query waits for the client's share of the CPU time, or is dropped if too many are waiting.
 * 3. The query is either answered from the local zone or forwarded to the upstream resolvers.
 *    A local CNAME with an external target needs both.
 */
import { encode, RECURSION_DESIRED, type RecordType } from 'dns-packet';
import type { Clock } from '../../lib/core/clock.ts';
import { errorFields } from '../../lib/core/errors.ts';
import { FairQueue } from '../../lib/core/io/fair-queue.ts';
import { PeriodicTask } from '../../lib/core/io/periodic-task.ts';
import type { Cidr } from '../../lib/core/ip.ts';
import type { Logger } from '../../lib/core/log.ts';
import { type Random, randomIntBelow } from '../../lib/core/random.ts';
import {
  appendExternalRecords,
  classifyDnsQuery,
  createDnsErrorResponse,
  type DnsResponseContent,
  encodeDnsResponse,
  getMaxDnsResponseBytes,
} from '../build-response.ts';
import { type DnsCounterSnapshot, DnsCounters, type DnsDropReason } from '../dns-counters.ts';
import { type DnsZoneDeps, LocalDnsZone } from '../local-zone.ts';
import type { DnsNameTable } from '../name-table.ts';
import {
  DEFAULT_DNS_UDP_PAYLOAD_BYTES,
  type DnsQuery,
  RCODES,
  type Rcode,
} from '../parse-query.ts';
import { DnsQueryLimiter } from '../query-limiter.ts';
import { isNameServerAddress } from '../resolv-conf.ts';
import { UpstreamResolvers } from '../upstream-resolvers.ts';
import { DnsClientAllowlist } from './client-allowlist.ts';
import { DnsForwarder, type OtherDnsServers } from './forwarder.ts';
import { DnsListeners, type DnsListenOptions } from './listeners.ts';
import type { DnsTransport } from './query-upstream.ts';
import { ResolvConfWatcher } from './resolv-conf-watcher.ts';

export interface DnsServerOptions {
  /**
   * The DNS domain that this server is authoritative for, in lower case and with a trailing dot.
   */
  readonly domain: string;
  readonly listen: DnsListenOptions;
  readonly ttlSeconds: number;
  /** Timeout for each query to an upstream resolver. */
  readonly upstreamTimeoutMs: number;
  /** Port of the upstream resolvers. Defaults to 53, and is only overridden in tests. */
  readonly upstreamPort?: number;
  /** Path of the resolv.conf that lists upstream resolvers, or null to disable forwarding. */
  readonly resolvConfPath: string | null;
  /** Client CIDRs to serve in addition to this host's own networks. */
  readonly allowedClientCidrs: readonly string[];
}

export interface DnsServerDeps extends Pick<DnsZoneDeps, 'selectReplicas'> {
  /** The name table from which queries are answered. */
  readonly nameTable: DnsNameTable;
  readonly overlayNetworks: () => readonly Cidr[];
  /** Returns whether an address is one that a host has given to a workload, or is this host's. */
  readonly isKnownClient?: (client: string) => boolean;
  /** Returns whether a client may resolve only the overlay's own names. */
  readonly isOverlayOnly?: (client: string) => boolean;
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Logger;
  readonly otherServers?: OtherDnsServers;
  /** Called for each answered query, with the time from receiving it to sending the response. */
  readonly onAnswered?: (durationMs: number) => void;
}

export interface DnsServerStatus {
  readonly upstreams: readonly string[];
  /** The IP addresses that the server is listening on. */
  readonly addresses: readonly string[];
  readonly failures: readonly string[];
  readonly loops: readonly string[];
  /** Upstream resolvers that have failed to answer several consecutive queries. */
  readonly silent: readonly string[];
  /**
   * The path of resolv.conf if that file lists no usable upstream resolvers, so that a warning can
   * name it. Null if there is no such problem.
   */
  readonly emptyResolvConf: string | null;
  readonly counts: DnsCounterSnapshot;
}

/**
 * Interval for polling the host's addresses, which change with `weave expose` and Docker networks.
 */
const REFRESH_INTERVAL_MS = 2000;
const DNS_PORT = 53;
/**
 * Maximum query size. A legitimate single-question query is always smaller, even with EDNS options.
 */
const MAX_QUERY_BYTES = 4096;

export interface DnsQueryClient {
  /** The client's IP address, or another string that identifies a container. */
  readonly address: string;
  readonly transport: DnsTransport;
  /**
   * Sends a response. Passing null sends nothing, and closes the connection if the transport is
   * TCP.
   */
  readonly reply: (answer: Buffer | null) => void;
  /** Present if the query arrived inside a container, which has its own view of the names. */
  readonly container?: {
    readonly zone: Pick<LocalDnsZone, 'resolve'>;
    /** Resolves the query elsewhere, and returns the response or a response code. */
    readonly forward: (message: Buffer) => Promise<Buffer | Rcode>;
  };
}

export class DnsServer {
  readonly #deps: DnsServerDeps;
  readonly #listenOptions: DnsListenOptions;
  readonly #counters = new DnsCounters();
  readonly #clientAllowlist: DnsClientAllowlist;
  readonly #queryLimiter: DnsQueryLimiter;
  /**
   * A workload can send from hundreds of addresses, and would get a share for each. Unknown clients
   * therefore have their own queue, in which they delay only each other.
   */
  readonly #queues = { known: new FairQueue(), unknown: new FairQueue() };
  readonly #upstreams: UpstreamResolvers;
  readonly #forwarder: DnsForwarder;
  readonly #zoneForIpv4Clients: LocalDnsZone;
  readonly #zoneForIpv6Clients: LocalDnsZone;
  readonly #listeners: DnsListeners;
  readonly #resolvConf: ResolvConfWatcher | null;
  readonly #resolvConfPath: string | null;
  readonly #domain: string;
  #isAskingAboutDomain = false;
  #configuredUpstreams: readonly string[] = [];
  #refreshTimer: PeriodicTask | null = null;

  constructor(options: DnsServerOptions, deps: DnsServerDeps) {
    const { random, log } = deps;
    this.#deps = deps;
    this.#domain = options.domain;
    this.#listenOptions = options.listen;
    this.#clientAllowlist = new DnsClientAllowlist(options.allowedClientCidrs);
    this.#queryLimiter = new DnsQueryLimiter((address) => this.#clientAllowlist.isAllowed(address));
    this.#upstreams = new UpstreamResolvers({
      random,
      onLoop: () => this.#counters.countUpstreamFailure('loop'),
    });
    const { upstreamTimeoutMs: timeoutMs, upstreamPort, ttlSeconds } = options;
    this.#forwarder = new DnsForwarder(
      { timeoutMs, upstreamPort },
      { ...deps, upstreams: this.#upstreams, counters: this.#counters },
    );
    const zone = { domain: options.domain, ttlSeconds };
    this.#zoneForIpv4Clients = new LocalDnsZone({ ...zone, hidesDerivedIpv6: true }, deps);
    this.#zoneForIpv6Clients = new LocalDnsZone(zone, deps);
    this.#listeners = new DnsListeners(options.listen, {
      log,
      isClientAllowed: (client) => this.#clientAllowlist.isAllowed(client),
      onUdpQuery: (message, address, send) => {
        const reply = (answer: Buffer | null): void => {
          if (answer !== null) send(answer);
        };
        void this.handleQuery(message, { address, transport: 'udp', reply });
      },
      onTcpQuery: (message, address, reply) =>
        void this.handleQuery(message, { address, transport: 'tcp', reply }),
    });
    const path = options.resolvConfPath;
    this.#resolvConfPath = path;
    this.#resolvConf =
      path === null
        ? null
        : new ResolvConfWatcher(path, log, (servers) => this.#setUpstreams(servers));
  }

  async start(): Promise<void> {
    await this.#listeners.refresh();
    this.#resolvConf?.reloadIfChanged();
    this.#refreshTimer = new PeriodicTask(REFRESH_INTERVAL_MS, () => {
      this.#resolvConf?.reloadIfChanged();
      void this.refresh();
    });
  }

  async close(): Promise<void> {
    this.#refreshTimer?.stop();
    this.#forwarder.close();
    await this.#listeners.close();
  }

  /** Updates the listeners and allowed client networks to match the host's current addresses. */
  async refresh(): Promise<void> {
    if (this.#clientAllowlist.refresh()) this.#queryLimiter.clear();
    await this.#listeners.refresh();
    // Filter the upstream resolvers again, so that the server never forwards queries to itself.
    this.#setUpstreams(this.#configuredUpstreams);
  }

  /**
   * Returns whether a query to port 53 of an address reaches this server. Port 53 is never
   * redirected on loopback, where it belongs to the host's own resolver, such as dnsmasq.
   */
  #answersOnPort53(address: string): boolean {
    if (!this.#listeners.addresses.includes(address)) return false;
    if (this.#deps.otherServers?.has(address)) return false;
    const isRedirected = this.#listenOptions.clientPort === DNS_PORT && !address.startsWith('127.');
    return this.port === DNS_PORT || isRedirected;
  }

  /** The listening port, which differs from the configured one while that is in use. */
  get port(): number {
    return this.#listeners.port;
  }

  get addresses(): readonly string[] {
    return this.#listeners.addresses;
  }

  status(): DnsServerStatus {
    const { addresses, loopingAddresses } = this.#upstreams;
    return {
      upstreams: addresses,
      addresses: this.#listeners.addresses,
      failures: this.#listeners.failures,
      loops: loopingAddresses,
      silent: this.#upstreams.unresponsiveAddresses,
      emptyResolvConf:
        addresses.length + loopingAddresses.length === 0 ? this.#resolvConfPath : null,
      counts: this.#counters.snapshot(),
    };
  }

  /**
   * Handles a query and catches internal errors, so that a bug drops one query instead of crashing
   * the router.
   */
  handleQuery(message: Buffer, client: DnsQueryClient): Promise<void> {
    return this.#serveQuery(message, client, this.#deps.clock.nowMs()).catch((error: unknown) =>
      this.handleFault(error, client),
    );
  }

  /** Drops a query that has caused an internal error. */
  handleFault(error: unknown, client: DnsQueryClient): void {
    const { clock, log } = this.#deps;
    this.#drop('fault', client);
    if (!this.#queryLimiter.allowErrorResponse(client.address, clock.nowMs())) return;
    log.error('failed to handle DNS query', errorFields(error));
  }

  /**
   * Waits until the client may use the main thread for a query. Returns false if the query has been
   * dropped instead.
   * @param isKnown False for a client that is only a source address, which may be forged.
   */
  async admitQuery(message: Buffer, client: DnsQueryClient, isKnown = true): Promise<boolean> {
    const isTooLarge = message.length > MAX_QUERY_BYTES;
    const queue = isKnown ? this.#queues.known : this.#queues.unknown;
    if (!isTooLarge && (await queue.waitForTurn(client.address))) return true;
    this.#drop(isTooLarge ? 'too-large' : 'flood', client);
    return false;
  }

  async #serveQuery(message: Buffer, client: DnsQueryClient, startedMs: number): Promise<void> {
    if (client.container === undefined && !this.#queryLimiter.isServed(client.address)) {
      this.#refuseClient(message, client, startedMs);
      return;
    }
    const isKnown = client.container !== undefined || this.#deps.isKnownClient?.(client.address);
    if (!(await this.admitQuery(message, client, isKnown === true))) return;
    // A dual-stack socket reports an IPv4 client as ::ffff:a.b.c.d.
    const isIpv4 = /^(::ffff:)?[\d.]+$/.test(client.address);
    const zone =
      client.container?.zone ?? (isIpv4 ? this.#zoneForIpv4Clients : this.#zoneForIpv6Clients);
    const verdict = classifyDnsQuery(message, zone, (name) =>
      this.#upstreams.detectOwnLoopProbe(name),
    );
    switch (verdict.kind) {
      case 'drop':
        this.#drop(verdict.reason, client);
        return;
      case 'forward':
        await this.#forward(message, verdict.query, client, startedMs);
        return;
      case 'answer':
        if (verdict.isError && !this.#queryLimiter.allowErrorResponse(client.address, startedMs)) {
          this.#drop('error-rate', client);
          return;
        }
    }
    let { query, content } = verdict;
    const target = content.cnameChain.at(-1)?.data as string | undefined;
    const isUnresolved = target !== undefined && content.records.length === 0;
    if (isUnresolved && zone.resolve(target.toLowerCase(), query.type).kind === 'forward') {
      const question = this.#encodeQuery(target, query.type);
      const response = await this.#askUpstream(question, client, MAX_QUERY_BYTES);
      content = appendExternalRecords(content, target, response);
    }
    this.#sendAnswer(query, content, client, startedMs);
  }

  #encodeQuery(name: string, type: string): Buffer {
    const id = randomIntBelow(this.#deps.random, 0x10000);
    const questions = [{ name, type: type as RecordType }];
    return encode({ type: 'query', id, flags: RECURSION_DESIRED, questions });
  }

  #askUpstream(message: Buffer, client: DnsQueryClient, maxResponseBytes: number) {
    if (client.container !== undefined) return client.container.forward(message);
    if (this.#deps.isOverlayOnly?.(client.address)) return Promise.resolve<Rcode>('REFUSED');
    return this.#forwarder.forward(message, { ...client, maxResponseBytes });
  }

  #sendAnswer(
    query: DnsQuery,
    content: DnsResponseContent,
    client: DnsQueryClient,
    startedMs: number,
  ): void {
    const { clock, random } = this.#deps;
    client.reply(
      encodeDnsResponse(query, content, getMaxDnsResponseBytes(query, client.transport), random),
    );
    this.#counters.countAnswer(query.type, content.rcode);
    this.#deps.onAnswered?.(clock.nowMs() - startedMs);
  }

  /**
   * Sends REFUSED to a client that is not allowed, which helps diagnose misconfiguration. The
   * response is never longer than the query, so it cannot amplify traffic.
   */
  #refuseClient(message: Buffer, client: DnsQueryClient, nowMs: number): void {
    this.#counters.countDrop('stranger');
    const isQuery = message.length >= 12 && ((message[2] as number) & 0x80) === 0;
    if (!isQuery || !this.#queryLimiter.allowErrorResponse(client.address, nowMs)) {
      client.reply(null);
      return;
    }
    const answer = Buffer.alloc(12);
    message.copy(answer, 0, 0, 2);
    answer[2] = 0x80 | ((message[2] as number) & 0x79);
    answer[3] = RCODES.REFUSED;
    client.reply(answer);
  }

  async #forward(
    message: Buffer,
    query: DnsQuery,
    client: DnsQueryClient,
    startedMs: number,
  ): Promise<void> {
    const maxResponseBytes = query.edns?.udpBytes ?? DEFAULT_DNS_UDP_PAYLOAD_BYTES;
    const ask = () => this.#askUpstream(message, client, maxResponseBytes);
    const answer = await (query.name === this.#domain ? this.#askAboutDomain(ask) : ask());
    if (typeof answer === 'string') {
      this.#sendAnswer(query, createDnsErrorResponse(answer), client, startedMs);
      return;
    }
    client.reply(answer);
    const rcode = rcodeText((answer[3] as number) & 15);
    this.#counters.countAnswer(query.type, rcode);
    this.#deps.onAnswered?.(this.#deps.clock.nowMs() - startedMs);
  }

  /**
   * Forwards one query at a time for the domain's own DS record. An upstream filter that forwards
   * the domain to this server sends that query back, and refusing it ends the loop.
   */
  async #askAboutDomain(ask: () => Promise<Buffer | Rcode>): Promise<Buffer | Rcode> {
    if (this.#isAskingAboutDomain) return 'REFUSED';
    this.#isAskingAboutDomain = true;
    try {
      return await ask();
    } finally {
      this.#isAskingAboutDomain = false;
    }
  }

  #drop(reason: DnsDropReason, client: DnsQueryClient): void {
    this.#counters.countDrop(reason);
    client.reply(null);
  }

  /** Sets the upstream resolvers, skipping host names and this server's own addresses. */
  #setUpstreams(servers: readonly string[]): void {
    const { log } = this.#deps;
    const isNew = servers !== this.#configuredUpstreams;
    this.#configuredUpstreams = servers;
    const usable = servers.filter(
      (server) => isNameServerAddress(server) && !this.#answersOnPort53(server),
    );
    const ignored = servers.filter((server) => !usable.includes(server));
    if (isNew && ignored.length > 0) {
      log.warn(
        'ignoring name servers in resolv.conf that are not IP addresses or point to this server',
        { servers: ignored.join(' ') },
      );
    }
    this.#upstreams.setAddresses(usable);
    this.#probeForLoops();
  }

  #probeForLoops(): void {
    for (const probe of this.#upstreams.startLoopProbes(this.#deps.clock.nowMs())) {
      const query = this.#encodeQuery(probe.name, 'TXT');
      void this.#forwarder.sendLoopProbe(probe.address, query).then((isAnswered) => {
        this.#upstreams.noteProbeEnd(probe, isAnswered);
      });
    }
  }
}

const RCODE_TEXTS = new Map<number, string>(
  Object.entries(RCODES).map(([text, number]) => [number, text]),
);

const rcodeText = (rcode: number): string => RCODE_TEXTS.get(rcode) ?? `RCODE${rcode}`;
