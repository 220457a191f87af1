/**
 * Maintains accept rules for the overlay in other programs' default-drop chains, such as the
 * iptables-nft `FORWARD` and `INPUT` chains of Docker and ufw, and firewalld's chains. In nftables
 * a packet must be accepted by every base chain on a hook, so an accept in the router's own table
 * is not enough. For input chains, the accept rules only allow what workloads need in order to
 * reach the DNS server.
 *
 * The accept rules are kept in helper chains, to which the other programs' chains jump (see
 * `getAcceptChainRef`). iptables-legacy tables are never modified; if they drop workload traffic,
 * `weave status` shows a warning.
 * Source: spec/weave-net-2/host-network.md 6, 7; nft(8).
 */

import { NPC_NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import { errorText } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import { runAgainAfter } from '../../lib/core/io/deadlines.ts';
import type { NftChainInfo, NftRuleInfo } from '../../lib/core/nftables-types.ts';
import { type Fix, fixByCommand, fixByRunning, type Problem } from '../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { sh } from '../../lib/core/shell.ts';
import type { IptablesLegacyFilter } from '../../lib/sys/iptables-legacy-filter.ts';
import type { HostDeps, HostNetworkContext } from '../linux/host-deps.ts';
import { FIREWALL_LOCKED } from '../problems.ts';
import { ALL_TABLES } from './layout.ts';
import {
  type AcceptRuleConfig,
  chainDropsByDefault,
  createChainJumpMatcher,
  findLastDeliberateDrop,
  findLegacyNetworkPolicyRules,
  fingerprintRules,
  getAcceptChainRef,
  isJumpRuleCorrectlyPlaced,
  isThirdPartySnatChain,
  needsAcceptRules,
  renderAcceptRulesScript,
  renderRuleDeletionScript,
  selectThirdPartyFilterChains,
  type ThirdPartyNftChain,
  toThirdPartyChainRef,
} from './third-party-chain-rules.ts';
import { findUnknownTables } from './unknown-tables.ts';

/**
 * Maximum number of other programs' chains to add accept rules to. A typical host has only a few.
 */
const MAX_CHAINS = 32;
/** When to try a chain again that is locked, or that has failed for another reason. */
const RETRY_MS = { locked: 60_000, failed: 5000 };

export class ThirdPartyChainManager {
  readonly #bridge: string;
  readonly #context: HostNetworkContext;
  /**
   * The accept rules that were installed for each third-party chain. `text` is the configuration as
   * JSON, and `fingerprint` is a hash of the resulting rules. Holds at most MAX_CHAINS entries.
   */
  readonly #appliedByChain = new Map<
    string,
    { readonly text: string; readonly fingerprint: string }
  >();
  readonly #hasNat = new OwnedFact(false);
  /** The iptables-legacy filter table, or null if there is none, or why it cannot be read. */
  readonly #iptablesLegacy = new OwnedFact<IptablesLegacyFilter | string | null>(null);
  readonly #retryMs = new OwnedFact(Infinity);
  /**
   * Whether any firewall input chain has had a default-drop policy since the router started. Null
   * until the chains have been checked for the first time.
   */
  readonly #wasInputClosed = new OwnedFact<boolean | null>(null);
  /** The problems that the last `apply` call found. */
  #problems: readonly Problem[] = [];
  #hasUnknownTables = false;

  constructor(context: HostNetworkContext) {
    this.#bridge = context.config.bridge;
    this.#context = context;
    context.env.health.watch(() => this.#problems);
    // Look again for each report, so that the warning ends as soon as the table is deleted.
    context.env.health.watch(() =>
      this.#hasUnknownTables
        ? findUnknownTables(context.nft.listChains(context.netns.host), ALL_TABLES)
        : null,
    );
    this.readIptablesLegacy();
  }

  /** Makes the calling plan run again when `apply` may have something to do. */
  dependOnChains(): void {
    const { monitor, env } = this.#context;
    monitor.changeCount('ruleset');
    void this.#iptablesLegacy.value;
    runAgainAfter(env.clock, this.#retryMs.value);
  }

  /**
   * Adds accept rules for overlay traffic to every chain that drops by default.
   * @returns Whether any rules were changed.
   */
  async apply(wanted: AcceptRuleConfig): Promise<boolean> {
    const { config, nft, netns } = this.#context;
    let repaired = false;
    const listed = nft.listChains(netns.host);
    this.#hasUnknownTables = findUnknownTables(listed, ALL_TABLES).length > 0;
    const chains = managedChains(listed);
    // Keep Weave Net 2's network policy rules until this router's policy table exists, because the
    // old rules still protect running pods.
    const arePoliciesReplaced =
      !config.expectNpc || listed.some(({ table }) => table === NPC_NFT_TABLE);
    for (const known of [...this.#appliedByChain.keys()]) {
      if (!chains.some(({ key }) => key === known)) this.#appliedByChain.delete(known);
    }
    let isInputClosed = false;
    const refused: Problem[] = [];
    for (const chain of chains) {
      let isNeeded = false;
      try {
        const rules = nft.readRules(netns.host, chain);
        const others = rules.filter(
          (rule) => !createChainJumpMatcher(getAcceptChainRef(this.#bridge, chain).name)(rule),
        );
        const isClosed = chainDropsByDefault(chain, others);
        if (chain.hook === 'input' && isClosed) isInputClosed = true;
        if (arePoliciesReplaced && (await this.#removeLegacyPolicies(chain, others)))
          repaired = true;
        isNeeded = isClosed && needsAcceptRules(chain, wanted);
        const hasChanged = isNeeded
          ? await this.#ensureAcceptRules(chain, rules, wanted)
          : await this.#removeAcceptRules(chain, listed);
        if (hasChanged) repaired = true;
      } catch (error) {
        // Advise opening a firewall only if it drops the traffic, and its owner has locked it.
        const text = `failed to update nftables chain "${chain.key}": ${errorText(error)}`;
        if (!isNeeded || !/not permitted/.test(text))
          refused.push(OPERATION_FAILED.create(`firewall/other chain/${chain.key}`, text));
        else if (!this.#isTrusted(chain, wanted.networks))
          refused.push(this.#explainRefusal(chain, error));
      }
    }
    const hasFailure = refused.some(({ code }) => code === OPERATION_FAILED.code);
    this.#retryMs.value =
      refused.length === 0 ? Infinity : RETRY_MS[hasFailure ? 'failed' : 'locked'];
    const legacy = this.#iptablesLegacy.value;
    const filter = typeof legacy === 'string' ? null : legacy;
    if (typeof legacy === 'string') {
      const text = `failed to read iptables-legacy rules, which may drop workload traffic: ${legacy}`;
      refused.push(OPERATION_FAILED.create('firewall/iptables-legacy', text));
    }
    this.#hasNat.value = filter !== null || listed.some(isThirdPartySnatChain);
    this.#wasInputClosed.value ||= isInputClosed || filter?.dropsInput === true;
    const drops =
      filter && this.#findIptablesLegacyDrops(filter, wanted.dnsPort, arePoliciesReplaced);
    this.#problems = [...(drops ?? []), ...refused];
    return repaired;
  }

  /**
   * Whether the host's firewalls accept incoming packets by default, and have done so since the
   * router started. VXLAN traffic may bypass conntrack only if this is true, because default-drop
   * firewalls often accept only tracked connections.
   */
  get isInputOpen(): boolean {
    return this.#wasInputClosed.value === false;
  }

  /** Whether another program's rules may apply source NAT. */
  get hasNat(): boolean {
    return this.#hasNat.value;
  }

  /** Returns whether firewalld is already configured to accept workload traffic in this chain. */
  #isTrusted(
    { family, table, name, hook }: ThirdPartyNftChain,
    networks: readonly string[],
  ): boolean {
    if (table !== 'firewalld') return false;
    // firewalld's prerouting chain performs IPv6 reverse path filtering. Workload packets pass that
    // filter if this host has an IPv6 overlay address, because the host then has a route back to
    // them.
    if (hook === 'prerouting') return networks.some((network) => network.includes(':'));
    const { nft, netns } = this.#context;
    // firewalld 1 selects the zone in the `_ZONES` chain, and firewalld 2 in the `_POLICIES` chain.
    return ['ZONES', 'POLICIES']
      .flatMap((suffix) => nft.readRules(netns.host, { family, table, name: `${name}_${suffix}` }))
      .some(({ expressionSummaries }) => {
        const isFromBridge =
          expressionSummaries[0] !== 'oifname' && expressionSummaries[1] === `== ${this.#bridge}`;
        return isFromBridge && /_trusted$/.test(expressionSummaries.at(-1) ?? '');
      });
  }

  #explainRefusal({ key, table, hook }: ThirdPartyNftChain, error: unknown): Problem {
    const bridge = this.#bridge;
    if (table !== 'firewalld') {
      return FIREWALL_LOCKED.create(
        `firewall/${key}`,
        `nftables chain "${key}" drops workload traffic and cannot be modified (${errorText(error)})`,
        `allow traffic on "${bridge}" in the firewall that owns the chain`,
      );
    }
    const text = 'firewalld drops workload traffic, and its rules are locked against changes';
    if (hook === 'prerouting') {
      const fix = fixByRunning('weave expose --closed');
      return FIREWALL_LOCKED.create('firewall/firewalld rpfilter', text, fix);
    }
    const fix = runAll(
      sh`firewall-cmd --permanent --zone=trusted --change-interface=${bridge} && firewall-cmd --reload`,
    );
    return FIREWALL_LOCKED.create('firewall/firewalld', text, fix);
  }

  /**
   * Reads the iptables-legacy filter table, which `nft` can neither list nor modify. Docker sets
   * its `FORWARD` policy to drop on hosts that use legacy iptables, such as Ubuntu 20.04. Call this
   * every few seconds, because the kernel does not announce changes to that table.
   */
  readIptablesLegacy(): void {
    const { netns } = this.#context;
    try {
      this.#iptablesLegacy.value = netns.readIptablesLegacyFilter(netns.host);
    } catch (error) {
      this.#iptablesLegacy.value = errorText(error);
    }
  }

  /**
   * Returns warnings about iptables-legacy rules that drop workload traffic, with the commands that
   * fix them.
   */
  #findIptablesLegacyDrops(
    filter: IptablesLegacyFilter,
    port: number | null,
    arePoliciesReplaced: boolean,
  ): Problem[] {
    const bridge = this.#bridge;
    const describe = (subject: string, what: string, fix: Fix): Problem =>
      FIREWALL_LOCKED.create(
        `firewall/${subject}`,
        `iptables-legacy ${what}, and the router cannot change its rules`,
        fix,
      );
    if (filter.droppedOutputInterfaces.has(bridge)) {
      // Until this router enforces the policies, the old rules protect the running pods.
      if (!arePoliciesReplaced) return [];
      const { text, command } = runAll(
        `iptables-legacy -D FORWARD -o ${bridge} -j DROP`,
        'iptables-legacy -F WEAVE-NPC-EGRESS',
      );
      const fix = { text: `${text}, or reboot this host`, command };
      return [
        describe('Weave Net 2', 'rules left by Weave Net 2 drop traffic to new workloads', fix),
      ];
    }
    const isOpen = filter.allowedUdpPorts.some(
      ({ inputInterface, first, last }) =>
        (inputInterface === '' || inputInterface === bridge) &&
        port !== null &&
        first <= port &&
        port <= last,
    );
    const problems: Problem[] = [];
    if (filter.dropsForwarded && !filter.acceptedInputInterfaces.has(bridge)) {
      const accept = (side: string) => `iptables-legacy -I FORWARD ${side} ${bridge} -j ACCEPT`;
      const what = 'drops forwarded packets, including workload traffic';
      problems.push(describe('FORWARD', what, runAll(accept('-i'), accept('-o'))));
    }
    if (filter.dropsInput && port !== null && !isOpen) {
      const accept = (protocol: string) =>
        `iptables-legacy -I INPUT -i ${bridge} -p ${protocol} --dport ${port} -j ACCEPT`;
      const what = 'drops incoming packets, including DNS queries from workloads';
      problems.push(describe('INPUT', what, runAll(accept('udp'), accept('tcp'))));
    }
    return problems;
  }

  /** Removes Weave Net 2's network policy rules from the chain. Returns whether there were any. */
  async #removeLegacyPolicies(
    chain: ThirdPartyNftChain,
    rules: readonly NftRuleInfo[],
  ): Promise<boolean> {
    const { nft, netns, env } = this.#context;
    const legacyRules = findLegacyNetworkPolicyRules(rules, this.#bridge);
    if (legacyRules.length === 0) return false;
    await nft.apply(netns.host, renderRuleDeletionScript(chain, legacyRules));
    const text = 'removed Weave Net 2 network policy rules that would block new workloads';
    env.log.info(text, { chain: chain.key, rules: legacyRules.length });
    return true;
  }

  /** Installs or updates the accept rules for a chain. Returns whether anything changed. */
  async #ensureAcceptRules(
    chain: ThirdPartyNftChain,
    rules: readonly NftRuleInfo[],
    wanted: AcceptRuleConfig,
  ): Promise<boolean> {
    const { nft, netns, env } = this.#context;
    const acceptChain = getAcceptChainRef(this.#bridge, chain);
    const read = (): string => fingerprintRules(nft.readRules(netns.host, acceptChain));
    const text = JSON.stringify(wanted);
    const applied = this.#appliedByChain.get(chain.key);
    const isSame = applied?.text === text;
    if (
      isSame &&
      isJumpRuleCorrectlyPlaced(chain.hook, rules, acceptChain.name) &&
      applied.fingerprint === read()
    )
      return false;
    const jumps = rules.filter(createChainJumpMatcher(acceptChain.name));
    const guard = findLastDeliberateDrop(chain.hook, rules, acceptChain.name)?.handle;
    await nft.apply(netns.host, renderAcceptRulesScript(chain, jumps, wanted, guard));
    this.#appliedByChain.set(chain.key, { text, fingerprint: read() });
    if (applied === undefined || isSame) {
      const added =
        'added accept rules for workload traffic to a firewall chain that drops packets by default';
      env.log.info(added, { chain: chain.key });
    }
    return true;
  }

  /**
   * Removes the accept rules that the router added for another program's chain. Returns whether any
   * such rules existed.
   */
  async #removeAcceptRules(
    chain: ThirdPartyNftChain,
    listed: readonly NftChainInfo[],
  ): Promise<boolean> {
    const { key } = getAcceptChainRef(this.#bridge, chain);
    this.#appliedByChain.delete(chain.key);
    const acceptChain = listed.find((info) => toThirdPartyChainRef(info)?.key === key);
    if (acceptChain === undefined) return false;
    await removeAcceptChain(acceptChain, listed, this.#context);
    return true;
  }
}

/** Deletes one of the router's accept chains, along with every jump to it in the same table. */
export async function removeAcceptChain(
  acceptChain: NftChainInfo,
  listed: readonly NftChainInfo[],
  { nft, netns }: HostDeps,
): Promise<void> {
  const lines = listed
    .filter(({ family, table }) => family === acceptChain.family && table === acceptChain.table)
    .flatMap((chain) => toThirdPartyChainRef(chain) ?? [])
    .map((chainRef) => {
      return renderRuleDeletionScript(
        chainRef,
        nft.readRules(netns.host, chainRef).filter(createChainJumpMatcher(acceptChain.name)),
      );
    });
  const key = toThirdPartyChainRef(acceptChain)?.key;
  await nft.apply(netns.host, `${lines.join('')}flush chain ${key}\ndelete chain ${key}\n`);
}

const managedChains = (chains: readonly NftChainInfo[]): ThirdPartyNftChain[] =>
  selectThirdPartyFilterChains(chains).slice(0, MAX_CHAINS);

const runAll = (...commands: string[]): Fix =>
  fixByCommand(commands.join('; '), `run "${commands.join('" and "')}"`);
