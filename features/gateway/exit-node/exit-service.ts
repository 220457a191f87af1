/**
 * Implements `weave route use`, which selects an exit node for this host. Also advertises this host
 * to its peers if it is an exit node itself.
 */

import { existsSync, rmSync } from 'node:fs';
import type { HostDeps } from '../../../host/linux/host-deps.js';
import { type ExitNodeReply, NO_EXIT_NODE } from '../../../lib/api/allow-and-route-endpoints.js';
import { StateFileName } from '../../../lib/api/host-resource-names.js';
import type { ExitNodeReport } from '../../../lib/api/status-report.js';
import type { Env } from '../../../lib/core/env.js';
import { errorText, RequestError } from '../../../lib/core/errors.js';
import { replaceFile } from '../../../lib/core/io/replace-file.js';
import { type Cidr, cidrContains, type Ip, isIpv6, parseCidr } from '../../../lib/core/ip.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.js';
import { formatProblem, type Problem } from '../../../lib/core/problem.js';
import { PROTECTION_FAILED } from '../../../lib/core/problems.js';
import { SerialQueue } from '../../../lib/core/serial-queue.js';
import type { StoredState } from '../../../lib/core/stored-state.js';
import { truncateForErrorMessage } from '../../../lib/core/truncate-and-escape.js';
import type { NameLookup } from '../../../mesh/io/resolve-target.js';
import type { PolicyAuthority } from '../../../mesh/members/enforced-policies.js';
import type { Mesh } from '../../../mesh/mesh.js';
import { HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.js';
import { EXIT_NODE_BLOCKED } from '../problems.js';
import { diagnoseExitNode, EXIT_SUBJECT } from './diagnose-exit-node.js';
import { EXIT_NODE_BYPASS_NETWORKS } from './exit-plan.js';
import { decodeExitRecord, encodeExitRecord } from './exit-record.js';
import {
  type ExitHost,
  ExitNodeRouteInstaller,
  type ExitNodeRouteInstallerConfig,
} from './exit-route-installer.js';
import { readExitNextHop } from './exit-routes.js';
import { adviseOnBlock, type ExitDecision, ExitSelector } from './exit-selector.js';
import type { ExitNodeChoice, ExitNodeState } from './state.js';
import { findStrictUplinks } from './strict-uplinks.js';
import { lookUpOverUplink } from './uplink-dns-lookup.js';

export interface ExitNodeConfig extends ExitNodeRouteInstallerConfig {
  readonly dbPrefix: string;
  readonly trustedSubnets: readonly Cidr[];
  /** The Kubernetes settings, or null if this host is not a Kubernetes node. */
  readonly kubernetes: object | null;
}

export interface ExitNodeDeps {
  readonly mesh: Mesh;
  /** The network's certificate authority, or null if the network has no password. */
  readonly authority: PolicyAuthority | null;
  readonly host: ExitHost;
  readonly hostDeps: HostDeps;
  readonly store: StoredState<ExitNodeState>;
  readonly env: Env;
  /**
   * Called with the function that resolves peers' hostnames while DNS queries are blocked, and with
   * null once they work again.
   */
  readonly setPeerLookup: (lookUp: NameLookup | null) => void;
}

export class ExitNodeService {
  readonly #config: ExitNodeConfig;
  readonly #deps: ExitNodeDeps;
  readonly #installer: ExitNodeRouteInstaller;
  readonly #queue = new SerialQueue();
  /** The addresses advertised by each exit node (including this host), keyed by peer name. */
  readonly #offers = new Map<PeerName, readonly Ip[]>();
  readonly #stopChecks: () => void;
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

  constructor(config: ExitNodeConfig, deps: ExitNodeDeps) {
    const { mesh, host, hostDeps, store, env } = deps;
    this.#config = config;
    this.#deps = deps;
    this.#installer = new ExitNodeRouteInstaller(config, host, hostDeps);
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
    this.#stopChecks = env.scheduler.every(500, 'exit node check', () => this.check());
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
   * Stops the periodic checks. The routes and nftables rules stay installed, so that Internet
   * traffic cannot bypass the exit node while the router is stopped.
   */
  stop(): Promise<void> {
    this.#isStopped = true;
    this.#stopChecks();
    return this.#queue.run('', () => this.#installer.stop());
  }

  /**
   * Selects an exit node by nickname or peer name. Returns a message for the user that describes
   * how Internet traffic is now routed.
   * @throws {RequestError} If the host cannot be used, or the kernel rejects the configuration.
   */
  use(host: string): Promise<ExitNodeReply> {
    const { store, env } = this.#deps;
    return this.#queue.run('', async () => {
      if (this.#isStopped) throw refusal('the router is stopping');
      const exitNode = host === NO_EXIT_NODE ? null : this.#chooseExitNode(host);
      if (exitNode === null) await this.#installer.remove();
      const before = store.state.exitNode;
      const changed = before?.peer !== exitNode?.peer || before?.keyId !== exitNode?.keyId;
      store.update({ exitNode });
      this.#decision = null;
      if (changed) this.#selector = new ExitSelector(null, env.clock.nowMs());
      await Promise.all([this.#apply(), store.flush()]);
      await this.#updateMarker(exitNode !== null);
      const failure = this.#installError === null ? null : this.#findProblem();
      if (failure !== null) throw new RequestError('exit-node-failed', formatProblem(failure), 500);
      const summary =
        this.#summariseWithLimits() ?? "Internet traffic uses this host's own connection";
      return { changed, summary };
    });
  }

  get #markerPath(): string {
    return `${this.#config.dbPrefix}${StateFileName.exitNodeMarker}`;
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
      .map((peer) => ({ Name: formatPeerName(peer), NickName: this.#nicknameOf(peer) ?? '' }));
    const summary = this.#summariseWithLimits();
    return summary === null && offers.length === 0 ? null : { Summary: summary, Offers: offers };
  }

  async diagnose(): Promise<Problem[]> {
    const { hostDeps } = this.#deps;
    const problem = this.#findProblem();
    if (problem !== null) return [problem];
    const via = this.#decision?.via ?? null;
    const summary = this.#summarise();
    if (via === null || summary === null) return [];
    return [await diagnoseExitNode({ via, summary, bridge: this.#config.bridge }, hostDeps)];
  }

  /** Returns the summary, with a caveat if other machines may route into the overlay here. */
  #summariseWithLimits(): string | null {
    const summary = this.#summarise();
    return summary !== null && this.#deps.host.exposures().some(({ open }) => open)
      ? `${summary}; despite 'weave expose', machines with public addresses cannot reach the overlay through this host`
      : summary;
  }

  #summarise(): string | null {
    const { exitNode } = this.#deps.store.state;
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
    const { store } = this.#deps;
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
    const { exitNode } = this.#deps.store.state;
    const nameOf = (peer: PeerName): string => this.#nicknameOf(peer) || formatPeerName(peer);
    const usable = [...this.#offers.keys()]
      .sort((a, b) => a - b)
      .filter(
        (peer) => this.#decide(this.#identifyPeer(peer), new ExitSelector(null, 0)).via !== null,
      );
    const chosen = exitNode && nameOf(parsePeerName(exitNode.peer));
    const advice = adviseOnBlock(decision, chosen, usable.map(nameOf));
    return EXIT_NODE_BLOCKED.create(EXIT_SUBJECT, summary, advice);
  }

  #updatePeerLookup(): void {
    const { setPeerLookup, hostDeps } = this.#deps;
    const isBlocked = this.#decision?.via === null;
    if (isBlocked === this.#isBlocked) return;
    this.#isBlocked = isBlocked;
    setPeerLookup(isBlocked ? (name) => lookUpOverUplink(name, hostDeps) : null);
  }

  #decide(choice: ExitNodeChoice, selector: ExitSelector): ExitDecision {
    const reason = this.#localProblem();
    if (reason !== null) return { via: null, reason, repair: () => 'remove that cause' };
    const peer = parsePeerName(choice.peer);
    const observation = {
      isSameHost: this.#keyIdOf(peer) === choice.keyId,
      hasLeft: this.#deps.mesh.hasLeftPermanently(peer),
      offeredAddresses: this.#offerOf(peer),
      overlayCidrs: this.#overlayCidrs(),
    };
    return selector.decide(observation, this.#deps.env.clock.nowMs());
  }

  /** Returns the reason why this host cannot use any exit node, or null if it can. */
  #localProblem(): string | null {
    const { authority, store } = this.#deps;
    if (authority === null) return 'the network has no password, so its traffic is not encrypted';
    if (this.#config.trustedSubnets.length > 0) {
      return 'this host has --trusted-subnets set, so its traffic may not be encrypted';
    }
    if (this.#config.kubernetes !== null) return 'this host is a Kubernetes node';
    return store.state.isExitNode ? 'this host is an exit node itself' : null;
  }

  #chooseExitNode(host: string): ExitNodeChoice {
    const refuse = (reason: string): RequestError =>
      refusal(`cannot use ${truncateForErrorMessage(host)} as an exit node: ${reason}`);
    const problem = this.#localProblem();
    if (problem !== null) throw refuse(problem);
    const peer = this.#deps.authority?.members.hostNames.resolve(host) ?? null;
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
    const { mesh, store } = this.#deps;
    const self = mesh.topology.self.name;
    const addresses = store.state.isExitNode ? this.#ownAddresses() : [];
    if (`${addresses}` === `${this.#offers.get(self) ?? []}`) return;
    this.#offers.set(self, addresses);
    mesh.records.publish(HOST_RECORD_TYPE.exitNode, 0, encodeExitRecord(addresses));
  }

  /** Returns this host's IPv4 overlay addresses, followed by its public IPv4 addresses. */
  #ownAddresses(): Ip[] {
    const { ip, netns } = this.#deps.hostDeps;
    const overlay = this.#overlayCidrs();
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
    return this.#deps.mesh.canReach(peer) ? (this.#offers.get(peer) ?? null) : null;
  }

  #keyIdOf(peer: PeerName): string | undefined {
    return this.#deps.authority?.members.store.acceptedKeyOf(peer)?.keyId;
  }

  #nicknameOf(peer: PeerName): string | undefined {
    return this.#deps.authority?.members.hostNames.nameOf(peer) ?? undefined;
  }

  #overlayCidrs(): Cidr[] {
    const all = this.#deps.host.exposures().map(({ cidr }) => parseCidr(cidr));
    return all.filter(({ address }) => !isIpv6(address));
  }
}

const refusal = (problem: string): RequestError =>
  new RequestError('route-refused', `${problem}; nothing was changed`, 409);
