/**
 * Implements `weave route use`, which selects an exit node for this host. Also advertises this host
 * to its peers if it is an exit node itself.
 */

import { Resolver } from 'node:dns/promises';
import { existsSync, rmSync } from 'node:fs';
import { type ExitNodeReply, NO_EXIT_NODE } from '../../../lib/api/allow-and-route-endpoints.js';
import { StateFileName } from '../../../lib/api/host-resource-names.js';
import type { ExitNodeReport } from '../../../lib/api/status-report.js';
import { errorCode, errorText, RequestError } from '../../../lib/core/errors.js';
import { replaceFile } from '../../../lib/core/io/replace-file.js';
import { cidrContains, type Ip, isIpv6, parseIp } from '../../../lib/core/ip.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.js';
import { createPassedCheck, formatProblem, type Problem } from '../../../lib/core/problem.js';
import { PROTECTION_FAILED } from '../../../lib/core/problems.js';
import { SerialQueue } from '../../../lib/core/promises.js';
import { truncateForErrorMessage } from '../../../lib/core/untrusted-text.js';
import { HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.js';
import { type GatewayContext, listExposedCidrs, refusal } from '../context.js';
import { EXIT_NODE_BLOCKED, ROUTE_OVERRULED, ROUTE_UNREACHABLE } from '../problems.js';
import { decodeExitRecord, encodeExitRecord } from '../route-record.js';
import type { ExitNodeChoice } from '../state.js';
import { EXIT_NODE_BYPASS_NETWORKS } from './exit-nft-tables.js';
import { ExitNodeRouteInstaller, findStrictUplinks, readExitNextHop } from './exit-routes.js';
import { adviseOnBlock, type ExitDecision, ExitSelector } from './exit-selector.js';
import { lookUpOverUplink } from './uplink-dns-lookup.js';

const EXIT_SUBJECT = 'exit node';
/**
 * A documentation address (RFC 5737), used to ask the kernel how it would route Internet traffic.
 * No packets are sent to this address.
 */
const PUBLIC_ADDRESS = parseIp('203.0.113.255');

export class ExitNodeService {
  readonly #context: GatewayContext;
  readonly #installer: ExitNodeRouteInstaller;
  readonly #queue = new SerialQueue();
  /** The addresses advertised by each exit node (including this host), keyed by peer name. */
  readonly #offers = new Map<PeerName, readonly Ip[]>();
  #selector: ExitSelector;
  /**
   * The latest decision on whether to forward or block Internet traffic, or null if this host uses
   * no exit node.
   */
  #decision: ExitDecision | null = null;
  /** The error of the last attempt to install the routes and rules, or null if it succeeded. */
  #installError: string | null = null;
  /**
   * The addresses that the selected exit node last advertised. They are cached here so that they
   * remain available while the exit node restarts.
   */
  #exitAddresses: readonly Ip[] = [];
  #isBlocked = false;
  #isStopped = false;

  constructor(context: GatewayContext) {
    const { mesh, host, hostDeps, store, env, scope } = context;
    this.#context = context;
    this.#installer = new ExitNodeRouteInstaller(context);
    mesh.records.subscribe(HOST_RECORD_TYPE.exitNode, {
      decode: decodeExitRecord,
      onRecords: (peer, [addresses]) =>
        addresses ? this.#offers.set(peer, addresses) : this.#offers.delete(peer),
    });
    const isChosen = store.state.exitNode !== null;
    const via = isChosen ? readExitNextHop(hostDeps.netns.host) : null;
    this.#selector = new ExitSelector(via, env.clock.nowMs());
    // If the marker file or the nftables tables exist but no exit node is configured, the state
    // file has been lost. Block Internet traffic, so that it does not leak through the uplink.
    if (!isChosen && (existsSync(this.#markerPath) || this.#installer.hasTables())) {
      this.#decision = { via: null, reason: 'the saved exit node setting was lost' };
    }
    host.routes.onNewPeerEndpoint = () => {
      if (this.#decision !== null && !this.#isStopped) host.routes.check();
    };
    env.health.watch(() => this.#findProblem());
    env.health.watch(() => findStrictUplinks(this.#installer.uplinks, hostDeps));
    const stopChecks = env.scheduler.every(500, 'exit node check', () => {
      const isClient = this.#decision !== null || context.store.state.exitNode !== null;
      return isClient ? this.check() : this.#publishOffer();
    });
    // The routes and nftables rules stay installed, so that Internet traffic cannot bypass the exit
    // node while the router is stopped.
    scope.add('exit node', () => {
      this.#isStopped = true;
      stopChecks();
      return this.#queue.run('', () => this.#installer.stop());
    });
  }

  /** Updates this host's exit node advertisement, routes and nftables rules. */
  check(): Promise<void> {
    return this.#queue.run('', async () => {
      if (this.#isStopped) return;
      this.#publishOffer();
      await this.#apply();
    });
  }

  /**
   * Selects an exit node by nickname or peer name. Returns a message for the user that describes
   * how Internet traffic is now routed.
   * @throws {RequestError} If the host cannot be used, or the kernel rejects the configuration.
   */
  use(host: string): Promise<ExitNodeReply> {
    const { store, env } = this.#context;
    return this.#queue.run('', async () => {
      if (this.#isStopped) throw refusal('the router is stopping');
      const exitNode = host === NO_EXIT_NODE ? null : this.#chooseExitNode(host);
      if (exitNode === null) await this.#installer.remove();
      const before = store.state.exitNode;
      const changed = before?.peer !== exitNode?.peer || before?.keyId !== exitNode?.keyId;
      store.update({ exitNode });
      this.#decision = null;
      if (changed) this.#selector = new ExitSelector(null, env.clock.nowMs());
      await this.#apply();
      await this.#updateMarker(exitNode !== null);
      const failure = this.#installError === null ? null : this.#findProblem();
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
      if (isChosen) await replaceFile(this.#markerPath, this.#installer.renderBootScript());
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
    const problem = this.#findProblem();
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
    const resolver = new Resolver({ timeout: 1000, tries: 2 });
    resolver.setServers([via]);
    const failure = await resolver.resolveNs('.').then(() => null, errorCode);
    if (failure === null || ['ENODATA', 'ENOTFOUND'].includes(failure)) {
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
    if (this.#installError !== null)
      return `Internet traffic may bypass ${name}, because its rules failed to apply: ${this.#installError}`;
    return decision.via === null
      ? `Internet traffic is blocked, because ${name} cannot be used: ${decision.reason}`
      : `Internet traffic goes through ${name}`;
  }

  /** Installs the routes and nftables rules for the selected exit node. */
  async #apply(): Promise<void> {
    const { store } = this.#context;
    const { exitNode } = store.state;
    if (exitNode !== null) {
      this.#decision = this.#decide(exitNode, this.#selector);
      this.#exitAddresses = this.#offers.get(parsePeerName(exitNode.peer)) ?? this.#exitAddresses;
    }
    const installed =
      this.#decision && this.#installer.install(this.#decision.via, this.#exitAddresses);
    this.#installError = (await installed?.then(() => null, errorText)) ?? null;
    this.#updatePeerLookup();
  }

  #findProblem(): Problem | null {
    const decision = this.#decision;
    const summary = this.#summarise();
    if (decision === null || summary === null) return null;
    if (this.#installError !== null) return PROTECTION_FAILED.create(EXIT_SUBJECT, summary);
    if (decision.via !== null) return null;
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
    const { mesh, store, localPeer } = this.#context;
    const addresses = store.state.isExitNode ? this.#ownAddresses() : [];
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
