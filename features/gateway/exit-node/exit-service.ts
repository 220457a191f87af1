/**
 * Implements `weave route use`, which selects an exit node for this host. Also advertises this host
 * to its peers if it is an exit node itself.
 */

import { existsSync, rmSync } from 'node:fs';
import { ROUTER_DNS_DSCP, TABLES } from '../../../host/firewall/layout.ts';
import { addFormerPlanner, type FormerPlan } from '../../../host/reconciler/former-planner.ts';
import type { KernelPlan } from '../../../host/reconciler/kernel-plan.ts';
import { type ExitNodeReply, NO_EXIT_NODE } from '../../../lib/api/allow-and-route-endpoints.ts';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import type { ExitNodeReport } from '../../../lib/api/status-report.ts';
import { errorText, RequestError } from '../../../lib/core/errors.ts';
import { replaceFile } from '../../../lib/core/io/replace-file.ts';
import { cidrContains, type Ip, isIpv6, parseIp } from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import { createPassedCheck, formatProblem, type Problem } from '../../../lib/core/problem.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import { truncateForErrorMessage } from '../../../lib/core/untrusted-text.ts';
import { openDscpUdpSocket } from '../../../lib/sys/socket-options.ts';
import { HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.ts';
import { type GatewayContext, listExposedCidrs, refusal } from '../context.ts';
import { EXIT_NODE_BLOCKED, ROUTE_OVERRULED, ROUTE_UNREACHABLE } from '../problems.ts';
import { decodeExitRecord, encodeExitRecord } from '../route-record.ts';
import type { ExitNodeChoice } from '../state.ts';
import { EXIT_NODE_BYPASS_NETWORKS, type ExitPlan } from './exit-nft-tables.ts';
import {
  findStrictUplinks,
  planExitTraffic,
  readExitNextHop,
  readExitPlan,
  readListeningPorts,
  renderBootScript,
} from './exit-routes.ts';
import { adviseOnBlock, type ExitDecision, ExitSelector } from './exit-selector.ts';
import { askResolver, lookUpOverUplink } from './uplink-dns-lookup.ts';

const EXIT_SUBJECT = 'exit node';
/**
 * A documentation address (RFC 5737), used to ask the kernel how it would route Internet traffic.
 * No packets are sent to this address.
 */
const PUBLIC_ADDRESS = parseIp('203.0.113.255');

export class ExitNodeService {
  readonly #context: GatewayContext;
  readonly #plan: FormerPlan<KernelPlan>;
  /** Keeps the marker file in step with the latest choice. */
  readonly #queue = new SerialQueue();
  /** The addresses advertised by each exit node (including this host), keyed by peer name. */
  readonly #offers = new Map<PeerName, readonly Ip[]>();
  #selector: ExitSelector;
  /**
   * The latest decision on whether to forward or block Internet traffic, or null if this host uses
   * no exit node.
   */
  #decision: ExitDecision | null = null;
  /**
   * The addresses that the selected exit node last advertised. They are cached here so that they
   * remain available while the exit node restarts.
   */
  #exitAddresses: readonly Ip[] = [];
  /** The ports of the servers that were running when the rules were first planned. */
  #listeningPorts: readonly number[] | null = null;
  #isBlocked = false;
  /** The host's change count when its offer was built, or null if it offers nothing. */
  #offeredAtChange: number | null = null;

  constructor(context: GatewayContext) {
    const { mesh, host, hostDeps, store, env, scope } = context;
    this.#context = context;
    mesh.records.subscribe(HOST_RECORD_TYPE.exitNode, {
      decode: decodeExitRecord,
      onRecords: (peer, [addresses]) =>
        addresses ? this.#offers.set(peer, addresses) : this.#offers.delete(peer),
    });
    const isChosen = store.state.exitNode !== null;
    const via = isChosen ? readExitNextHop(hostDeps.netns.host) : null;
    this.#selector = new ExitSelector(via, env.clock.nowMs());
    // The routes and nftables rules stay when the router stops, so that nothing bypasses them.
    this.#plan = addFormerPlanner(context, scope, {
      name: EXIT_SUBJECT,
      what: 'the rules of the exit node, so Internet traffic may bypass it',
      tables: TABLES.exitNode.filter(({ family }) => family === 'ip' || hostDeps.hasIpv6),
      routing: 'exit',
      follows: 'paths',
      isReady: () => true,
      watch: () => this.#updateDecision(),
      plan: () => (this.#decision === null ? { tables: [] } : planExitTraffic(this.#readPlan())),
    });
    const { state } = this.#plan;
    // If the marker file or the nftables tables exist but no exit node is configured, the state
    // file has been lost. Block Internet traffic, so that it does not leak through the uplink.
    const hasTables = state.kind === 'inherited' && state.hasTables;
    if (!isChosen && (hasTables || existsSync(this.#markerPath)))
      this.#decision = { via: null, reason: 'the saved exit node setting was lost' };
    host.routes.onNewPeerEndpoint = () => {
      if (this.#decision !== null && !scope.isStopping) host.routes.check();
    };
    env.health.watch(() => this.#findBlock());
    env.health.watch(() => this.#decision && findStrictUplinks(hostDeps));
  }

  /** Updates this host's advertisement, routes and rules. A failure is reported and retried. */
  async check(): Promise<void> {
    if (this.#decision === null) this.#plan.poll();
    else this.#plan.update();
    await this.#plan.commit().catch(() => {});
  }

  /**
   * Selects an exit node by nickname or peer name. Returns a message for the user that describes
   * how Internet traffic is now routed.
   * @throws {RequestError} If the host cannot be used, or the kernel rejects the configuration.
   */
  use(host: string): Promise<ExitNodeReply> {
    const { store, env, scope } = this.#context;
    return this.#queue.run('', async () => {
      if (scope.isStopping) throw refusal('the router is stopping');
      const exitNode = host === NO_EXIT_NODE ? null : this.#chooseExitNode(host);
      const before = store.state.exitNode;
      const changed = before?.peer !== exitNode?.peer || before?.keyId !== exitNode?.keyId;
      store.update({ exitNode });
      this.#decision = null;
      if (changed) this.#selector = new ExitSelector(null, env.clock.nowMs());
      if (exitNode === null) this.#listeningPorts = null;
      this.#plan.update();
      await this.#plan.commit().catch(() => {});
      await this.#updateMarker(exitNode !== null);
      const failure = this.#plan.problem;
      if (failure !== null) throw new RequestError('exit-node-failed', formatProblem(failure), 500);
      const summary =
        this.#summariseWithLimits() ?? "Internet traffic uses this host's own connection";
      return { changed, summary };
    });
  }

  get #markerPath(): string {
    return `${this.#context.config.dbPrefix}${StateFileName.exitNodeMarker}`;
  }

  /** Creates or deletes the marker. deploy/weave-exit-block.service loads it at boot. */
  async #updateMarker(isChosen: boolean): Promise<void> {
    try {
      if (isChosen) await replaceFile(this.#markerPath, renderBootScript(this.#readPlan()));
      else rmSync(this.#markerPath, { force: true });
    } catch (error) {
      const text = `the choice is in effect, but could not be saved for the next boot: ${errorText(error)}; repair that, and repeat the command`;
      throw new RequestError('exit-node-failed', text, 500);
    }
  }

  report(): ExitNodeReport | null {
    const offers = [...this.#offers.keys()]
      .sort((a, b) => a - b)
      .filter((peer) => this.#offerOf(peer)?.length)
      .map((peer) => ({ name: formatPeerName(peer), nickname: this.#nicknameOf(peer) ?? '' }));
    const summary = this.#summariseWithLimits();
    return summary === null && offers.length === 0 ? null : { summary, offers };
  }

  /**
   * Checks that the kernel routes Internet traffic to the overlay bridge, and that the exit node
   * answers DNS queries at its overlay address.
   */
  async diagnose(): Promise<Problem[]> {
    const { config, hostDeps } = this.#context;
    const { ip, netns } = hostDeps;
    const problem = this.#plan.problem ?? this.#findBlock();
    if (problem !== null) return [problem];
    const via = this.#decision?.via ?? null;
    const summary = this.#summarise();
    if (via === null || summary === null) return [];
    if (ip.egressDevice(netns.host, PUBLIC_ADDRESS) !== config.bridge) {
      return [
        ROUTE_OVERRULED.create(
          EXIT_SUBJECT,
          'Internet traffic is blocked, because another routing rule takes precedence over the exit node',
        ),
      ];
    }
    // The DSCP value selects the same server as for the queries that this host redirects.
    const ask = () =>
      askResolver(via, { name: '.', type: 'NS' }, openDscpUdpSocket(ROUTER_DNS_DSCP));
    const failure = await ask()
      .catch(ask)
      .then(() => null, errorText);
    if (failure === null) {
      return [createPassedCheck(EXIT_SUBJECT, `${summary}, which answers DNS queries`)];
    }
    return [
      ROUTE_UNREACHABLE.create(
        EXIT_SUBJECT,
        `${summary}, but a DNS query to the exit node failed (${failure})`,
        'check that it can resolve names and was not launched with --no-dns',
      ),
    ];
  }

  /** Returns the summary, with a caveat if other machines may route into the overlay here. */
  #summariseWithLimits(): string | null {
    const summary = this.#summarise();
    return summary !== null && this.#context.host.exposures().some(({ open }) => open)
      ? `${summary}; despite 'weave expose', machines with public addresses cannot reach the overlay through this host`
      : summary;
  }

  #summarise(): string | null {
    const { exitNode } = this.#context.store.state;
    const decision = this.#decision;
    if (decision === null) return null;
    const nickname =
      exitNode && (this.#nicknameOf(parsePeerName(exitNode.peer)) ?? exitNode.nickname);
    const name = exitNode === null ? 'the exit node' : `exit node ${nickname} (${exitNode.peer})`;
    const { state } = this.#plan;
    if (state.kind === 'failed')
      return `Internet traffic may bypass ${name}, because its rules failed to apply: ${errorText(state.error)}`;
    return decision.via === null
      ? `Internet traffic is blocked, because ${name} cannot be used: ${decision.reason}`
      : `Internet traffic goes through ${name}`;
  }

  /** Follows the exit node and this host's own offer, and returns what the plan depends on. */
  #updateDecision(): unknown {
    const { store, host } = this.#context;
    const { exitNode } = store.state;
    this.#publishOffer();
    if (exitNode !== null) {
      this.#decision = this.#decide(exitNode, this.#selector);
      this.#exitAddresses = this.#offers.get(parsePeerName(exitNode.peer)) ?? this.#exitAddresses;
    }
    this.#updatePeerLookup();
    return this.#decision && [this.#decision.via, this.#exitAddresses, host.routes.peerEndpoints];
  }

  #readPlan(): ExitPlan {
    this.#listeningPorts ??= readListeningPorts();
    return readExitPlan(this.#context, {
      via: this.#decision?.via ?? null,
      exitAddresses: this.#exitAddresses,
      listeningPorts: this.#listeningPorts,
    });
  }

  #findBlock(): Problem | null {
    const decision = this.#decision;
    const summary = this.#summarise();
    if (decision?.via !== null || summary === null || this.#plan.problem !== null) return null;
    const { exitNode } = this.#context.store.state;
    const nameOf = (peer: PeerName): string => this.#nicknameOf(peer) || formatPeerName(peer);
    const usable = [...this.#offers.keys()].filter(
      (peer) => this.#decide(this.#identifyPeer(peer), new ExitSelector(null, 0)).via !== null,
    );
    const chosen = exitNode && nameOf(parsePeerName(exitNode.peer));
    const advice = adviseOnBlock(decision, chosen, usable.map(nameOf));
    return EXIT_NODE_BLOCKED.create(EXIT_SUBJECT, summary, advice);
  }

  /** Resolves peers' hostnames over the uplink while DNS queries are blocked. */
  #updatePeerLookup(): void {
    const { peers, hostDeps } = this.#context;
    const isBlocked = this.#decision?.via === null;
    if (isBlocked === this.#isBlocked) return;
    this.#isBlocked = isBlocked;
    peers.hostnameResolver.setPreferredLookup(
      isBlocked ? (name) => lookUpOverUplink(name, hostDeps) : null,
    );
  }

  #decide(choice: ExitNodeChoice, selector: ExitSelector): ExitDecision {
    const reason = this.#localProblem();
    if (reason !== null) return { via: null, reason, repair: () => 'remove that cause' };
    const peer = parsePeerName(choice.peer);
    const observation = {
      isSameHost: this.#keyIdOf(peer) === choice.keyId,
      hasLeft: this.#context.mesh.hasLeftPermanently(peer),
      offeredAddresses: this.#offerOf(peer),
      overlayCidrs: listExposedCidrs(this.#context),
    };
    return selector.decide(observation, this.#context.env.clock.nowMs());
  }

  /** Returns the reason why this host cannot use any exit node, or null if it can. */
  #localProblem(): string | null {
    const { config, authority, store } = this.#context;
    if (authority === null) return 'the network has no password, so its traffic is not encrypted';
    if (config.trustedSubnets.length > 0) {
      return 'this host has --trusted-subnets set, so its traffic may not be encrypted';
    }
    if (config.kubernetes !== null) return 'this host is a Kubernetes node';
    return store.state.isExitNode ? 'this host is an exit node itself' : null;
  }

  #chooseExitNode(host: string): ExitNodeChoice {
    const refuse = (reason: string): RequestError =>
      refusal(`cannot use ${truncateForErrorMessage(host)} as an exit node: ${reason}`);
    const problem = this.#localProblem();
    if (problem !== null) throw refuse(problem);
    const peer = this.#context.members?.hostNames.resolve(host) ?? null;
    if (peer === null) throw refuse("no host has that name; use a peer name from 'weave route'");
    if (!this.#offerOf(peer)?.length) {
      throw refuse("it is unreachable, or 'weave route add default' has not been run on it");
    }
    const choice = this.#identifyPeer(peer);
    const decision = this.#decide(choice, new ExitSelector(null, 0));
    if (decision.via === null) throw refuse(decision.reason);
    return choice;
  }

  #identifyPeer(peer: PeerName): ExitNodeChoice {
    const keyId = this.#keyIdOf(peer) ?? '';
    const nickname = this.#nicknameOf(peer) ?? '';
    return { peer: formatPeerName(peer), keyId, nickname };
  }

  #publishOffer(): void {
    const { mesh, store, hostDeps, localPeer } = this.#context;
    const hostChanges = store.state.isExitNode ? hostDeps.monitor.changeCount('paths') : null;
    if (hostChanges === this.#offeredAtChange) return;
    const addresses = store.state.isExitNode ? this.#ownAddresses() : [];
    this.#offeredAtChange = hostChanges;
    if (`${addresses}` === `${this.#offers.get(localPeer) ?? []}`) return;
    this.#offers.set(localPeer, addresses);
    mesh.records.publish(HOST_RECORD_TYPE.exitNode, 0, encodeExitRecord(addresses));
  }

  /** Returns this host's IPv4 overlay addresses, followed by its public IPv4 addresses. */
  #ownAddresses(): Ip[] {
    const { ip, netns } = this.#context.hostDeps;
    const overlay = listExposedCidrs(this.#context);
    if (overlay.length === 0) return [];
    const publicAddresses = ip
      .links(netns.host)
      .flatMap(({ addresses }) => addresses)
      .filter(({ address }) => !isIpv6(address) && !address.startsWith('127.'))
      .filter(
        ({ address }) =>
          !EXIT_NODE_BYPASS_NETWORKS.some((network) => cidrContains(network, address)),
      );
    return [...new Set([...overlay, ...publicAddresses].map(({ address }) => address))];
  }

  #offerOf(peer: PeerName): readonly Ip[] | null {
    return this.#context.mesh.canReach(peer) ? (this.#offers.get(peer) ?? null) : null;
  }

  #keyIdOf(peer: PeerName): string | undefined {
    return this.#context.members?.store.acceptedKeyOf(peer)?.keyId;
  }

  #nicknameOf(peer: PeerName): string | undefined {
    return this.#context.members?.hostNames.nameOf(peer) ?? undefined;
  }
}
