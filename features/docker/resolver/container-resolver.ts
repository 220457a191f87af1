/**
 * Serves DNS inside one container. It answers with the overlay's names, and passes all other
 * queries on to Docker's resolver, which knows the container's other networks and upstream servers.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { DnsQueryClient, DnsServer } from '../../../dns/io/dns-server.ts';
import type { PendingDnsQueries } from '../../../dns/io/pending-queries.ts';
import { type DnsTransport, queryUpstream } from '../../../dns/io/query-upstream.ts';
import { listenForDnsOverTcp } from '../../../dns/io/tcp-listener.ts';
import { type DnsSocketListener, listenForDnsOverUdp } from '../../../dns/io/udp-listener.ts';
import { listRawRecords, parseDnsQuery, readRawAddress } from '../../../dns/parse-query.ts';
import { type NetnsHandle, runInsideNetns } from '../../../host/linux/netns-manager.ts';
import type { Clock } from '../../../lib/core/clock.ts';
import { isSingleLabel } from '../../../lib/core/domain-name.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import { openInetSocket } from '../../../lib/sys/inet-socket.ts';
import type { ContainerZone } from './container-zone.ts';
import { DOCKER_RESOLVER, FORWARDING_SOURCE, ROUTER_RESOLVER } from './dns-diversion.ts';

/** How long a query may wait for names. It is less than the 5 s after which most clients retry. */
const MAX_HOLD_MS = 4000;
/** How long a query for a short name may wait for the engine to identify the container. */
const MAX_IDENTIFY_MS = 30_000;
const HOLD_POLL_MS = 10;
/** Docker tries up to three servers for 4 s each, but no client waits that long for one query. */
const FORWARD_TIMEOUT_MS = 10_000;
/** How long to wait for Docker's resolver if only its own containers are of interest. */
const LOCAL_TIMEOUT_MS = 200;
/** The TTL of Docker's own records, which tells them from those of an upstream server. */
const DOCKER_TTL_SECONDS = 600;

interface ContainerResolverDeps {
  readonly zone: ContainerZone;
  readonly server: Pick<DnsServer, 'admitQuery' | 'handleQuery' | 'handleFault'>;
  /** Whether the container has just joined its network, and the engine will soon identify it. */
  readonly isStarting: () => boolean;
  /** Whether names are about to arrive, because this router or a local container is starting. */
  readonly expectsNames: () => boolean;
  /** Whether the container is also on a Docker network that is not part of the overlay. */
  readonly hasOtherNetworks: () => Promise<boolean>;
  /**
   * The unanswered queries of all containers. A query that can be answered immediately is never
   * limited, so a dead upstream server cannot block it.
   */
  readonly pending: PendingDnsQueries;
  readonly clock: Clock;
}

type Reply = DnsQueryClient['reply'];

export class ContainerResolver {
  readonly #netns: NetnsHandle;
  readonly #deps: ContainerResolverDeps;
  readonly #listeners: DnsSocketListener[] = [];
  /** The name under which the container's queries are limited. */
  readonly #client: string;
  #isClosed = false;

  /** @param netns The container's namespace, which the caller must keep open until `close`. */
  constructor(netns: NetnsHandle, deps: ContainerResolverDeps) {
    this.#netns = netns;
    this.#deps = deps;
    this.#client = `container ${netns.inode}`;
  }

  /**
   * Opens the sockets. The kernel queues UDP queries as soon as this method has been called.
   * @param onLost Called if a socket fails later.
   * @throws {SysError} `EADDRINUSE` if a program in the container has the port.
   */
  async listen(onLost: (error: Error) => void): Promise<void> {
    const { ip, port } = ROUTER_RESOLVER;
    for (const transport of ['udp', 'tcp'] as const) {
      if (this.#isClosed) break;
      const fd = runInsideNetns(this.#netns, () => openInetSocket(transport, ROUTER_RESOLVER));
      const serve = (message: Buffer, reply: Reply): void => {
        const client = { address: this.#client, transport, reply };
        this.#serve(message, client).catch((error) => this.#deps.server.handleFault(error, client));
      };
      this.#listeners.push(
        transport === 'udp'
          ? await listenForDnsOverUdp(
              ip,
              port,
              (message, _, send) => serve(message, (answer) => answer && send(answer)),
              onLost,
              fd,
            )
          : await listenForDnsOverTcp(
              ip,
              port,
              (message, _, reply) => serve(message, reply),
              (source) => source === '127.0.0.1',
              fd,
            ),
      );
    }
    if (this.#isClosed) await this.close();
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#deps.pending.abort(this.#client);
    await Promise.all(this.#listeners.splice(0).map((listener) => listener.close()));
  }

  async #serve(message: Buffer, client: DnsQueryClient): Promise<void> {
    const { zone, server } = this.#deps;
    const { transport, reply } = client;
    if (!(await server.admitQuery(message, client))) return;
    const parsed = parseDnsQuery(message);
    const name = parsed.kind === 'query' ? parsed.query.name : null;
    if (name !== null) {
      await this.#holdUntilKnown(name);
      // A short name could be one of the container's links. The client will ask again.
      if (zone.client.id === null && isSingleLabel(name)) return reply(null);
      const local = await this.#findOnOtherNetworks(name, message, transport);
      if (local !== null) return reply(local);
    }
    const forward = async (query: Buffer) =>
      (await this.#askDocker(query, transport, FORWARD_TIMEOUT_MS)) ?? 'SERVFAIL';
    await server.handleQuery(message, { ...client, container: { zone, forward } });
  }

  /**
   * Delays a query while its answer is about to change. Programs such as nginx resolve names as
   * soon as they start, and exit if a name does not exist.
   */
  async #holdUntilKnown(name: string): Promise<void> {
    const { zone, clock, isStarting, expectsNames } = this.#deps;
    const startedMs = clock.nowMs();
    const mustWait = (): boolean => {
      const heldMs = clock.nowMs() - startedMs;
      if (zone.client.id === null && isSingleLabel(name)) return heldMs < MAX_IDENTIFY_MS;
      if (heldMs >= MAX_HOLD_MS) return false;
      if (zone.client.id === null) return isStarting();
      return zone.isOverlayName(name) && !zone.has(name) && expectsNames();
    };
    if (!mustWait()) return;
    await this.#deps.pending.run(this.#client, async (signal) => {
      while (!this.#isClosed && !signal.aborted && mustWait()) await delay(HOLD_POLL_MS);
    });
  }

  /**
   * Returns Docker's answer if a short name is on the overlay and also on one of the container's
   * other networks. As with Weave Net 2, the local container wins.
   */
  async #findOnOtherNetworks(
    name: string,
    message: Buffer,
    transport: DnsTransport,
  ): Promise<Buffer | null> {
    const { zone, pending, hasOtherNetworks } = this.#deps;
    const mayConflict = isSingleLabel(name) && zone.has(name);
    if (!mayConflict || !(await pending.run(this.#client, hasOtherNetworks))) return null;
    const answer = await this.#askDocker(message, transport, LOCAL_TIMEOUT_MS);
    const addresses = answer === null ? [] : listAddresses(answer);
    return addresses.some((address) => !zone.isOverlayAddress(address)) ? answer : null;
  }

  /** Returns the response of Docker's resolver, or null if there is none. */
  async #askDocker(
    message: Buffer,
    transport: DnsTransport,
    timeoutMs: number,
  ): Promise<Buffer | null> {
    if (this.#isClosed) return null;
    const remote = transport === 'tcp' ? DOCKER_RESOLVER : undefined;
    const open = (): number => openInetSocket(transport, FORWARDING_SOURCE, remote);
    const { ip: address, port } = DOCKER_RESOLVER;
    const ask = async (signal: AbortSignal): Promise<Buffer> => {
      const socketFd = runInsideNetns(this.#netns, open);
      return queryUpstream(message, { address, port, transport, timeoutMs, signal, socketFd });
    };
    return await this.#deps.pending.run(this.#client, ask).catch(() => null);
  }
}

/** Returns the addresses of Docker's own containers in a response. A malformed one has none. */
function listAddresses(response: Buffer): Ip[] {
  return (listRawRecords(response) ?? []).flatMap((record) =>
    record.ttl === DOCKER_TTL_SECONDS ? (readRawAddress(record) ?? []) : [],
  );
}
