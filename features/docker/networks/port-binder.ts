/**
 * Keeps the ports of the plugin's containers bound to their addresses. The leases describe the
 * ports on Weave's bridge. A port on `docker_gwbridge` is silent until it has been identified,
 * which relies on nothing that a container can change:
 *
 *   gateway endpoint ─> the container's port on Weave's bridge ─> namespace ─> gateway port
 */

import { basename } from 'node:path/posix';
import { TABLES } from '../../../host/firewall/layout.ts';
import type { NftTableSpec } from '../../../host/firewall/nft-table-spec.ts';
import { DOCKER_VETH_NAME_PREFIXES } from '../../../host/linux/interface-names.ts';
import type { LinkState } from '../../../host/linux/link-state.ts';
import type { KernelPlan } from '../../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../../host/reconciler/reconciled-plan.ts';
import { BRIDGE_NAME_OPTION, DOCKER_GATEWAY_BRIDGE } from '../../../lib/core/docker-gateway.ts';
import { errorText, WeaveError } from '../../../lib/core/errors.ts';
import { announce, dependOn, derive, OwnedFact, untracked } from '../../../lib/core/facts.ts';
import { runAgainAfter } from '../../../lib/core/io/deadlines.ts';
import type { Follower } from '../../../lib/core/io/follower.ts';
import { waitAtMost } from '../../../lib/core/io/waiting.ts';
import { type Ip, isIpv6, parseCidr } from '../../../lib/core/ip.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import { toIpv4 } from '../../../lib/core/numeric-ipv4.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { PROTECTION_FAILED } from '../../../lib/core/problems.ts';
import {
  ARP_FRAME_BYTES,
  getInterfaceMac,
  writeArpRequest,
} from '../../../lib/sys/ethernet/arp.ts';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { type DockerContext, follow, isOpen } from '../context.ts';
import type { DockerNetwork } from '../engine-client.ts';
import { buildProxyRules } from '../ipv6/published-ports.ts';
import { getEndpointHostVethName, listPossiblePortNames } from '../veth-manager.ts';
import {
  buildBindingTables,
  type GatewayBridge,
  type PortAddresses,
} from './port-binding-rules.ts';

interface GatewayEndpoint {
  readonly addresses: PortAddresses;
  /** The IDs of the same container's endpoints on the plugin's networks. */
  readonly siblings: readonly string[];
}

type GatewayBinding = PortAddresses & Pick<GatewayEndpoint, 'siblings'>;

/** Retries are fast while containers start, to bind a port before its program runs. */
const FAST_RETRY = { delayMs: 20, durationMs: 5000 };
const RETRY_DELAY_MS = 1000;
/** How long a new endpoint waits for the engine, which may itself be waiting for the plugin. */
const ENGINE_WAIT_MS = 1000;
/** How long a port may remain unidentified before that is reported. */
const MAX_UNIDENTIFIED_MS = 30_000;

export class PortBinder {
  readonly #context: DockerContext;
  readonly #plan: ReconciledPlan<KernelPlan>;
  readonly #gateway = new OwnedFact<GatewayBridge<GatewayBinding>>({
    name: DOCKER_GATEWAY_BRIDGE,
    address: null,
    ports: [],
    bindings: new Map(),
    foreign: [],
  });
  /** Without containers there are no rules, so that a swarm does not depend on the router. */
  #hasContainers = false;
  /** Whether the rules may be in the kernel. The first ones wait until the engine has answered. */
  readonly #isEnforcing = new OwnedFact(false);
  /** Whether the engine has answered, or is not needed, so that the previous rules can go. */
  readonly #isReady = new OwnedFact(false);
  /** A provisional plan would make requests wait for an engine that may never answer. */
  readonly #keepsInheritedTables = derive(() => !this.#isReady.value && this.#hasInheritedTables);
  /** The change count of the host's interfaces at the last attempt. */
  #seenChanges = -1;
  /** The time since which `#gateway` has been incomplete, or null if every port is identified. */
  #incompleteSinceMs: number | null = null;
  /** The gateway bridge's ports when all were last identified. Other changes need no engine. */
  #identifiedPorts: string | null = null;
  #lastError: unknown = null;
  #fastRetryEndMs = 0;
  #follower: Follower | null = null;

  constructor(context: DockerContext) {
    this.#context = context;
    this.#plan = context.host.reconciler.add<KernelPlan>(context.scope, {
      name: 'firewall/Docker ports',
      what: "the rules that stop Docker containers from using each other's addresses",
      tables: TABLES.dockerPorts,
      plan: () =>
        this.#keepsInheritedTables.value
          ? null
          : { tables: this.#isEnforcing.value ? this.#compile() : [] },
    });
    this.#isEnforcing.value = this.#hasInheritedTables;
    if (this.#isEnforcing.value) this.#readLinks();
    context.env.health.watch(() => (this.#plan.problem === null ? this.#findProblem() : null));
  }

  start(): void {
    const { hostDeps, scope } = this.#context;
    // The fact announces a new port only after its burst, and the container cannot send until then.
    scope.add(
      'Docker ports',
      hostDeps.monitor.subscribe('interfaces', () => void this.identifyNow()),
    );
    this.#follower = follow(this.#context, 'the gateway ports', () => this.#identify());
    this.#follower.catchUp();
  }

  get #hasInheritedTables(): boolean {
    const { state } = this.#plan;
    return state.kind === 'inherited' && state.hasTables;
  }

  /**
   * Waits until every endpoint is bound, and new ports on the gateway bridge are silent.
   * @throws {WeaveError} `nft-failed`
   */
  async waitUntilBound(): Promise<void> {
    // The first rules would cut off the running containers that they do not list.
    if (!this.#hasContainers || !this.#isReady.value)
      await waitAtMost(this.identifyNow(), ENGINE_WAIT_MS);
    this.#readLinks();
    await this.#enforce();
  }

  /** Tries to identify the gateway bridge's new ports without any pause. It never rejects. */
  async identifyNow(): Promise<void> {
    announce(this);
    await this.#follower?.settle().catch(() => {});
  }

  async #identify(): Promise<void> {
    const { env, hostDeps } = this.#context;
    dependOn(this);
    const nowMs = env.clock.nowMs();
    const changes = hostDeps.monitor.changeCount('interfaces');
    if (changes !== this.#seenChanges) {
      this.#seenChanges = changes;
      this.#incompleteSinceMs ??= nowMs;
      this.#fastRetryEndMs = nowMs + FAST_RETRY.durationMs;
    }
    if (this.#incompleteSinceMs === null) return;
    // The engine sends no event when it lists an endpoint, so a deadline causes the next attempt.
    const isFast = nowMs < this.#fastRetryEndMs;
    runAgainAfter(env.clock, isFast ? FAST_RETRY.delayMs : RETRY_DELAY_MS);
    await untracked(() => this.#refresh()).catch((error: unknown) => {
      this.#lastError = error;
    });
  }

  async #refresh(): Promise<void> {
    // Reading the links first ensures that a new port is not matched with a deleted endpoint.
    let links = this.#readLinks();
    const { address, ports } = this.#gateway.value;
    if (!this.#hasContainers || (address !== null && `${ports}` === this.#identifiedPorts)) {
      this.#incompleteSinceMs = null;
      this.#isReady.value = true;
      return;
    }
    if (address !== null && this.#isAwaitingMove(links)) return;
    this.#identifiedPorts = null;
    const { name, endpoints } = await this.#inspectGateway();
    if (name !== this.#gateway.value.name) {
      this.#gateway.value = { ...this.#gateway.value, name };
      links = this.#readLinks();
    }
    const added = matchPorts(endpoints, links, name).filter(
      ([port]) => !this.#gateway.value.bindings.has(port),
    );
    const bindings = new Map([...this.#gateway.value.bindings, ...added]);
    const boundMacs = new Set([...bindings.values()].map(({ mac }) => mac));
    const foreign = endpoints
      .filter(({ siblings, addresses }) => siblings.length === 0 && !boundMacs.has(addresses.mac))
      .map(({ addresses }) => addresses);
    this.#gateway.value = { ...this.#gateway.value, bindings, foreign };
    await this.#enforce();
    for (const [port, { ipv4 }] of added) this.#repeatArp(port, ipv4);
    this.#lastError = null;
    if (bindings.size + foreign.length !== ports.length) return;
    this.#identifiedPorts = `${ports}`;
    this.#incompleteSinceMs = null;
  }

  /**
   * Reports whether every new gateway port still has its other end on the host. Such a port cannot
   * be matched yet, and asking the engine would only slow down the container's start.
   */
  #isAwaitingMove(links: readonly LinkState[]): boolean {
    if (this.#context.env.clock.nowMs() >= this.#fastRetryEndMs) return false;
    const moved = new Set(links.filter(isMoved).map(({ name }) => name));
    return (
      `${this.#gateway.value.ports.filter((port) => moved.has(port))}` === this.#identifiedPorts
    );
  }

  /** Updates what the kernel knows of the gateway bridge, and returns the host's interfaces. */
  #readLinks(): LinkState[] {
    const { ip, netns } = this.#context.hostDeps;
    const { name } = this.#gateway.value;
    const links = ip.links(netns.host);
    const bridge = links.find((link) => link.name === name);
    const address = bridge?.addresses.find((cidr) => !isIpv6(cidr.address)) ?? null;
    const ports = links
      .filter(({ master, kind }) => master === name && kind === 'veth')
      .map((link) => link.name);
    // A binding lasts as long as its port, even if the container deletes its other interfaces.
    const bindings = new Map(
      [...this.#gateway.value.bindings].filter(([port]) => ports.includes(port)),
    );
    this.#gateway.value = { ...this.#gateway.value, address, ports, bindings };
    this.#hasContainers =
      bindings.size > 0 ||
      links.some((link) =>
        DOCKER_VETH_NAME_PREFIXES.some((prefix) => link.name.startsWith(prefix)),
      );
    this.#isEnforcing.value &&= this.#hasContainers;
    // The bridge would otherwise learn from link-local frames, which skip the rules.
    if (this.#hasContainers && bridge?.isRestricted === false)
      ip.change(netns.host, [{ setBridge: name, isRestricted: true }]);
    return links;
  }

  /** Returns the name of the gateway network's bridge, and the network's endpoints. */
  async #inspectGateway(): Promise<{ name: string; endpoints: GatewayEndpoint[] }> {
    const { engines } = this.#context;
    const sockets = await engines.responsiveSockets();
    if (sockets.length === 0)
      throw new WeaveError('container-engine-failed', 'Docker does not answer');
    for (const socket of sockets) {
      const network = await engines.network(socket, DOCKER_GATEWAY_BRIDGE);
      if (network === null) continue;
      // A user who creates the network may leave out this option.
      const name = network.Options?.[BRIDGE_NAME_OPTION] ?? `br-${network.Id.slice(0, 12)}`;
      return { name, endpoints: await this.#listEndpoints(socket, network) };
    }
    return { name: DOCKER_GATEWAY_BRIDGE, endpoints: [] };
  }

  async #listEndpoints(socket: string, gateway: DockerNetwork): Promise<GatewayEndpoint[]> {
    const leased = this.#context.leases.listEndpoints();
    const endpoints: GatewayEndpoint[] = [];
    let networks: (DockerNetwork | null)[] | undefined;
    for (const [container, endpoint] of Object.entries(gateway.Containers ?? {})) {
      const { Name, MacAddress, IPv4Address, IPv6Address } = endpoint;
      if (!MacAddress || !IPv4Address) continue;
      // The name is known before the container's ID. Source: libnetwork, `setupDefaultGW`.
      let siblings = leased
        .filter(({ sandbox }) => Name === `gateway_${basename(sandbox)}`)
        .map(({ id }) => id);
      if (siblings.length === 0) {
        // Weave Net 2 may have connected the container, or its lease may be lost.
        networks ??= await this.#inspectOwnNetworks(socket);
        siblings = networks.flatMap(
          (network) => network?.Containers?.[container]?.EndpointID ?? [],
        );
      }
      const ipv4 = parseCidr(IPv4Address).address;
      const ipv6 = IPv6Address ? parseCidr(IPv6Address).address : null;
      endpoints.push({ addresses: { mac: parseMac(MacAddress), ipv4, ipv6 }, siblings });
    }
    return endpoints;
  }

  async #inspectOwnNetworks(socket: string): Promise<(DockerNetwork | null)[]> {
    const { engines, networks } = this.#context;
    const own = await networks.listInEngine(socket);
    return await Promise.all(own.map(({ Id }) => engines.network(socket, Id)));
  }

  async #enforce(): Promise<void> {
    this.#isEnforcing.value = this.#hasContainers;
    this.#isReady.value = true;
    await this.#plan.commit();
  }

  #compile(): NftTableSpec[] {
    const { leases, hostDeps } = this.#context;
    const endpoints = new Map<string, PortAddresses>();
    for (const lease of leases.list()) {
      const { endpoint, cidr } = lease;
      if (endpoint?.mac === undefined) continue;
      const derived = isOpen(this.#context, lease) ? hostDeps.ipv6Mapping.toIpv6(cidr) : null;
      const ipv6 = (lease.ipv6 ?? derived)?.address ?? null;
      const addresses = { mac: parseMac(endpoint.mac), ipv4: cidr.address, ipv6 };
      endpoints.set(getEndpointHostVethName(endpoint.id), addresses);
    }
    return buildBindingTables(endpoints, this.#gateway.value, this.#listProxyRules());
  }

  /** Covers the containers that have IPv6 on a network, or only on the gateway bridge. */
  #listProxyRules(): string[] {
    const { name, bindings } = this.#gateway.value;
    const leases = this.#context.leases.list();
    const sandboxes = new Set(leases.map(({ ipv6, endpoint }) => ipv6 && endpoint?.sandbox));
    const onGateway = new Set(
      [...bindings.values()].flatMap(({ ipv6, siblings }) => (ipv6 === null ? [] : siblings)),
    );
    const rules = this.#context.leases.listEndpoints().flatMap(({ id, sandbox, ports = [] }) => {
      const hasIpv6 = sandboxes.has(sandbox);
      return hasIpv6 || onGateway.has(id) ? buildProxyRules(ports, name, hasIpv6) : [];
    });
    return [...new Set(rules)].sort();
  }

  /**
   * Makes up for the ARP that a silent port has lost, which Linux would repeat only after a second.
   * The reply to a probe updates the host's cache. A request then updates the container's, which
   * releases its queued packets.
   */
  #repeatArp(port: string, target: Ip): void {
    const { name, address } = this.#gateway.value;
    if (address === null) return;
    const frame = new Uint8Array(ARP_FRAME_BYTES);
    try {
      for (const sender of [0, toIpv4(address.address)]) {
        writeArpRequest(
          new DataView(frame.buffer),
          0,
          getInterfaceMac(name),
          sender,
          toIpv4(target),
        );
        sendFrame(port, frame);
      }
    } catch {
      // The port is not up yet, so it has lost nothing, or it is already gone.
    }
  }

  #findProblem(): Problem | null {
    const waitedMs = this.#context.env.clock.nowMs() - (this.#incompleteSinceMs ?? Infinity);
    const { name, ports, bindings, foreign } = this.#gateway.value;
    if (waitedMs < MAX_UNIDENTIFIED_MS || ports.length <= bindings.size + foreign.length)
      return null;
    const reason =
      this.#lastError === null ? 'a port matches no container' : errorText(this.#lastError);
    return PROTECTION_FAILED.create(
      'firewall/Docker ports',
      `failed to identify the containers on ${name}, so their published ports and Internet access may be blocked: ${reason}`,
      "check that 'docker ps' works, and restart any container that has no Internet access",
    );
  }
}

const isMoved = ({ peerNetnsId }: LinkState): boolean => peerNetnsId !== null;

/** Pairs each endpoint with the port of `bridge` that leads into the namespace of its siblings. */
function matchPorts(
  endpoints: readonly GatewayEndpoint[],
  links: readonly LinkState[],
  bridge: string,
): [string, GatewayBinding][] {
  const moved = links.filter(isMoved);
  return endpoints.flatMap(({ addresses, siblings }): [string, GatewayBinding][] => {
    const names = siblings.flatMap(listPossiblePortNames);
    const netnsId = moved.find(({ name }) => names.includes(name))?.peerNetnsId;
    const port = moved.find(
      ({ master, peerNetnsId }) => master === bridge && peerNetnsId === netnsId,
    );
    return port === undefined ? [] : [[port.name, { ...addresses, siblings }]];
  });
}
