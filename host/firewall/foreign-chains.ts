/**
 * Keeps accept rules for the overlay in chains of other programs that drop by default: `FORWARD`
 * and `INPUT` of Docker and ufw, made with iptables-nft, and the final reject of firewalld. In
 * nftables a packet must pass every base chain of a hook, so accepting it in our own table is not
 * enough. Of what arrives for this host, only questions of workloads for names are let in.
 *
 * Our rules are in chains of their own (`ownChain`). All other rules are left alone, and so are the
 * tables of iptables-legacy: if these drop packets of workloads, the status says so. HostNetwork's
 * queue calls the methods one at a time.
 * Source: docs/reference/host-network.md 6, 7; nft(8).
 */
import { NPC_NFT_TABLE } from '../../api/host-resources.js';
import { errorText } from '../../core/errors.js';
import type { ListedChain, ListedRule } from '../../core/nftables.js';
import type { HostModules, LegacyFilter } from '../linux/host-modules.js';
import type { LinkState } from '../linux/link-state.js';
import {
  type Allowance,
  allowanceScript,
  askersAmong,
  deletionScript,
  type ForeignChain,
  fingerprint,
  foreignChains,
  isInPlace,
  lastGuard,
  leadsTo,
  needsRules,
  originalPolicyRules,
  ownChain,
  placeOf,
  refusesByDefault,
  replacesSources,
} from './foreign-chain-scripts.js';

/** Chains beyond this number are ignored. Hosts have a handful. */
const MAX_CHAINS = 32;

export class ForeignChains {
  readonly #bridge: string;
  readonly #dockerBridges: readonly string[];
  readonly #dnsPort: number | null;
  readonly #expectNpc: boolean;
  readonly #deps: HostModules;
  /** What each chain was to have, and the fingerprint of our rules then. BOUNDED by MAX_CHAINS. */
  readonly #applied = new Map<string, { readonly text: string; readonly fingerprint: string }>();
  #hasNat = false;
  #legacy: LegacyFilter | null = null;
  /** Whether some chain has dropped what arrives for this host by default; null: not looked yet. */
  #wasInputClosed: boolean | null = null;

  constructor(
    {
      bridge,
      dockerBridges,
      dnsPort,
      expectNpc,
    }: {
      readonly bridge: string;
      readonly dockerBridges: readonly string[];
      readonly dnsPort: number | null;
      readonly expectNpc: boolean;
    },
    deps: HostModules,
  ) {
    this.#bridge = bridge;
    this.#dockerBridges = dockerBridges;
    this.#dnsPort = dnsPort;
    this.#expectNpc = expectNpc;
    this.#deps = deps;
  }

  /**
   * Makes every chain that drops by default accept the overlay's traffic.
   * @param networks exposed networks of both families.
   * @param links of this host, for the bridges of Docker's networks.
   * @returns whether rules were missing.
   */
  async apply(networks: readonly string[], links: readonly LinkState[]): Promise<boolean> {
    let repaired = false;
    const wanted = {
      bridge: this.#bridge,
      dnsPort: this.#dnsPort,
      networks,
      bridgeMac: links.find(({ name }) => name === this.#bridge)?.mac ?? '',
      askers: askersAmong(links, this.#bridge, this.#dockerBridges),
    };
    const { nft, netns } = this.#deps;
    const listed = nft.listChains(netns.host);
    this.#hasNat = listed.some(replacesSources);
    const chains = chosen(listed);
    // Until ours are there, those of the original hold for the pods that it knew.
    const arePoliciesReplaced =
      !this.#expectNpc || listed.some(({ table }) => table === NPC_NFT_TABLE);
    for (const known of [...this.#applied.keys()]) {
      if (!chains.some(({ key }) => key === known)) this.#applied.delete(known);
    }
    let isInputClosed = false;
    const refused: string[] = [];
    for (const chain of chains) {
      try {
        const rules = nft.readRules(netns.host, chain);
        const others = rules.filter((rule) => !leadsTo(ownChain(this.#bridge, chain).name)(rule));
        const isClosed = refusesByDefault(chain, others);
        if (chain.hook === 'input' && isClosed) isInputClosed = true;
        if (arePoliciesReplaced && (await this.#removeOriginal(chain, others))) repaired = true;
        const isNeeded = isClosed && needsRules(chain, wanted);
        const hasChanged = isNeeded
          ? await this.#open(chain, rules, wanted)
          : await this.#leave(chain, listed);
        if (hasChanged) repaired = true;
      } catch (error) {
        if (!this.#isTrusted(chain, networks)) refused.push(this.#refusalText(chain, error));
      }
    }
    this.#legacy = this.#readLegacy(refused);
    if (this.#legacy?.dropsInput === true) isInputClosed = true;
    this.#wasInputClosed = this.#wasInputClosed === true || isInputClosed;
    const legacy = this.#legacy === null ? [] : this.#faultsOf(this.#legacy);
    // firewalld has several chains, and one remedy.
    this.#deps.env.health.set('other firewalls', [...new Set([...legacy, ...refused])]);
    return repaired;
  }

  /**
   * Whether no chain has dropped what arrives here by default since the start, not even before a
   * firewall was loaded anew. Rules often let in new connections of a port only, and with them
   * nothing that is not tracked.
   */
  get isInputOpen(): boolean {
    return this.#wasInputClosed === false;
  }

  /** Whether rules of others may replace the sources of packets. */
  get hasNat(): boolean {
    return this.#hasNat || this.#legacy !== null;
  }

  /** Whether the administrator has let workloads through a firewalld that owns its table. */
  #isTrusted({ family, table, name, hook }: ForeignChain, networks: readonly string[]): boolean {
    if (table !== 'firewalld') return false;
    // `IPv6_rpfilter` drops packets from where no route leads.
    if (hook === 'prerouting') return networks.some((network) => network.includes(':'));
    const { nft, netns } = this.#deps;
    const zones = nft.readRules(netns.host, { family, table, name: `${name}_ZONES` });
    return zones.some(
      ({ steps }) => steps.includes(`== ${this.#bridge}`) && /_trusted$/.test(steps.at(-1) ?? ''),
    );
  }

  #refusalText({ key, table, hook }: ForeignChain, error: unknown): string {
    const bridge = this.#bridge;
    if (table !== 'firewalld') {
      return (
        `the chain "${key}" of other software drops packets of workloads and cannot be changed ` +
        `(${errorText(error)}); allow the traffic of "${bridge}" in the configuration of that software`
      );
    }
    const fix =
      hook === 'prerouting'
        ? '"weave expose", or set IPv6_rpfilter=no in its configuration'
        : `"firewall-cmd --permanent --zone=trusted --change-interface=${bridge} && firewall-cmd --reload"`;
    return `firewalld drops packets of workloads, and no other program can change that; run ${fix}`;
  }

  /**
   * Rules of iptables-legacy also apply, but `nft` can neither show nor change them. Docker makes
   * them drop what is forwarded where `iptables` is the legacy one, as on Ubuntu 20.04.
   */
  #readLegacy(faults: string[]): LegacyFilter | null {
    const { netns } = this.#deps;
    try {
      return netns.legacyFilter(netns.host);
    } catch (error) {
      const what = 'rules of iptables-legacy, which may drop packets of workloads, cannot be read';
      faults.push(`${what}: ${errorText(error)}`);
      return null;
    }
  }

  /** What such rules drop of workloads, and which commands let it through. */
  #faultsOf({ dropsForwarded, acceptedFrom, droppedTo, ...input }: LegacyFilter): string[] {
    const bridge = this.#bridge;
    if (droppedTo.has(bridge)) {
      return [
        'rules that Weave Net 2 has left in iptables-legacy drop packets for new workloads, and the ' +
          `router cannot change them; run "iptables-legacy -D FORWARD -o ${bridge} -j DROP" and ` +
          '"iptables-legacy -F WEAVE-NPC-EGRESS", or reboot this host',
      ];
    }
    const [forward, toHost] = ['FORWARD', 'INPUT'].map((chain) => `iptables-legacy -I ${chain}`);
    const port = this.#dnsPort;
    const isOpen = input.openPorts.some(
      ({ from, first, last }) =>
        (from === '' || from === bridge) && port !== null && first <= port && port <= last,
    );
    return [
      ...(dropsForwarded && !acceptedFrom.has(bridge)
        ? [
            'iptables-legacy drops what is forwarded on this host, packets of workloads among them, ' +
              `and the router cannot change that; run "${forward} -i ${bridge} -j ACCEPT" and ` +
              `"${forward} -o ${bridge} -j ACCEPT"`,
          ]
        : []),
      ...(input.dropsInput && port !== null && !isOpen
        ? [
            'iptables-legacy drops what arrives at this host, questions of workloads for names among ' +
              'them, and the router cannot change that; run ' +
              ['udp', 'tcp']
                .map((l4) => `"${toHost} -i ${bridge} -p ${l4} --dport ${port} -j ACCEPT"`)
                .join(' and '),
          ]
        : []),
    ];
  }

  /** @returns whether there was something of the original's network policies. */
  async #removeOriginal(chain: ForeignChain, rules: readonly ListedRule[]): Promise<boolean> {
    const { nft, netns } = this.#deps;
    const { log } = this.#deps.env;
    const former = originalPolicyRules(rules, this.#bridge);
    if (former.length === 0) return false;
    await nft.apply(netns.host, deletionScript(chain, former));
    const text = 'removed rules of Weave Net 2 that drop packets of workloads that it did not know';
    log.info(text, { chain: chain.key, rules: former.length });
    return true;
  }

  /** @returns whether it was not open, or not in our way. */
  async #open(
    chain: ForeignChain,
    rules: readonly ListedRule[],
    wanted: Allowance,
  ): Promise<boolean> {
    const { nft, netns } = this.#deps;
    const { log } = this.#deps.env;
    const own = ownChain(this.#bridge, chain);
    const read = (): string => fingerprint(nft.readRules(netns.host, own));
    const text = JSON.stringify(wanted);
    const applied = this.#applied.get(chain.key);
    const isSame = applied?.text === text;
    if (isSame && isInPlace(rules, own.name) && applied.fingerprint === read()) return false;
    const jumps = rules.filter(leadsTo(own.name));
    await nft.apply(netns.host, allowanceScript(chain, jumps, wanted, lastGuard(rules)));
    this.#applied.set(chain.key, { text, fingerprint: read() });
    if (applied === undefined || isSame) {
      const added = 'chain drops packets by default; added accept rules for workloads';
      log.info(added, { chain: chain.key });
    }
    return true;
  }

  /** A chain that does not drop by default needs no rules of ours. */
  async #leave(chain: ForeignChain, listed: readonly ListedChain[]): Promise<boolean> {
    const { key } = ownChain(this.#bridge, chain);
    this.#applied.delete(chain.key);
    const own = listed.find((one) => placeOf(one)?.key === key);
    if (own === undefined) return false;
    await removeOwnChain(own, listed, this.#deps);
    return true;
  }
}

/** Removes a chain of ours beside others, and what leads to it, wherever others have put that. */
export async function removeOwnChain(
  own: ListedChain,
  listed: readonly ListedChain[],
  { nft, netns }: Pick<HostModules, 'nft' | 'netns'>,
): Promise<void> {
  const lines = listed
    .filter(({ family, table }) => family === own.family && table === own.table)
    .flatMap((chain) => placeOf(chain) ?? [])
    .map((place) => {
      return deletionScript(place, nft.readRules(netns.host, place).filter(leadsTo(own.name)));
    });
  const key = placeOf(own)?.key;
  await nft.apply(netns.host, `${lines.join('')}flush chain ${key}\ndelete chain ${key}\n`);
}

const chosen = (chains: readonly ListedChain[]): ForeignChain[] =>
  foreignChains(chains).slice(0, MAX_CHAINS);
