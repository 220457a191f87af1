/** A simulated network with a password, whose hosts are admins, workers or legacy peers. */
import assert from 'node:assert/strict';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { HostKey } from '../../../lib/core/crypto/host-key.ts';
import { generateNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { DialAction } from '../../../mesh/dial/dial-types.ts';
import type { MembershipOptions } from '../../../mesh/members/membership-types.ts';
import { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { networkPassword } from '../../support/members.ts';
import { converge, isFullMesh } from './expect.ts';
import type { SeededRandom } from './seeded-random.ts';
import { SimNetwork } from './sim-network.ts';
import type { SimNode, SimNodeOptions } from './sim-node.ts';
import type { SimHost } from './sim-world.ts';

/** A router in a network with a password. */
export type MemberNode = SimNode & { readonly members: NetworkMembership };

export interface StartOptions
  extends Partial<Pick<MembershipOptions, 'hostKey' | 'state' | 'grant'>>,
    Pick<SimNodeOptions, 'maxVersion' | 'minVersion' | 'discovery' | 'evidence'> {
  readonly password?: string;
  readonly ip?: string;
}

export class MembersWorld extends SimNetwork {
  /** The password with which the network was founded. */
  readonly firstPassword: string;
  /** Handlers that take over the connections to an `ip:port` at which no router listens. */
  readonly listeners = new Map<string, (from: SimHost) => void>();

  constructor(random: SeededRandom) {
    super(random, { blockProbability: 0 });
    this.firstPassword = generateNetworkPassword(random);
  }

  override dial(from: SimHost, action: DialAction): void {
    const listener = this.listeners.get(action.target);
    if (listener === undefined) super.dial(from, action);
    else this.events.after(1, () => listener(from));
  }

  newKey(): HostKey {
    return new HostKey(this.random.bytes(32));
  }

  /** Returns a new key that is lower or higher than another one. The lower key holds a name. */
  newKeyRelativeTo({ members }: MemberNode, order: 'lower' | 'higher'): HostKey {
    for (;;) {
      const key = this.newKey();
      const isLower = Buffer.compare(key.publicKey, members.hostKey.publicKey) < 0;
      if (isLower === (order === 'lower')) return key;
    }
  }

  /** Starts a router. By default, it has a new key and an address that is derived from its name. */
  start(number: number, options: StartOptions): MemberNode {
    const { password, hostKey = this.newKey(), state = null, grant = null, ip, ...rest } = options;
    const name = number as PeerName;
    const parsed = password === undefined ? null : networkPassword(encodeUtf8(password));
    const members = new NetworkMembership(
      { name, hostKey, password: parsed, state, grant },
      { random: this.random, wallMs: () => this.nowMs, verifySignature: this.hostKeys.isSigned },
    );
    return this.addNode({ ...rest, name, members }, ip) as MemberNode;
  }

  /** Starts an admin that was given the first password. */
  launch(name: number, options: StartOptions = {}): MemberNode {
    return this.start(name, { password: this.firstPassword, ...options });
  }

  /** Starts a host that has redeemed a token of `issuer`. It is not connected yet. */
  join(
    name: number,
    issuer: MemberNode,
    { isAdmin = false, ...options }: StartOptions & { readonly isAdmin?: boolean } = {},
  ): MemberNode {
    const { hostKey = this.newKey() } = options;
    const host = { name: name as PeerName, publicKey: hostKey.publicKey };
    const grant = issuer.members.admit(host, { isAdmin, tokenId: null });
    return this.start(name, { ...options, hostKey, grant });
  }

  /** Kills a router if it is running, and starts it again with its key and its saved state. */
  reboot(node: MemberNode, options: StartOptions = {}): MemberNode {
    const { name, ip, members } = node;
    node.kill();
    return this.start(name, { hostKey: members.hostKey, state: members.state(), ip, ...options });
  }

  /** Builds a full mesh of hosts named from 1, in which the admins come first. */
  build(admins: number, workers: number): MemberNode[] {
    const founder = this.launch(1);
    const others = Array.from({ length: admins + workers - 1 }, (_, i) =>
      this.join(i + 2, founder, { isAdmin: i + 1 < admins }),
    );
    for (const node of others) node.connect([founder]);
    this.awaitMesh([founder, ...others]);
    this.run(15_000);
    return [founder, ...others];
  }

  /** Waits until exactly these hosts form a full mesh and have the same records. */
  awaitMesh(nodes: readonly MemberNode[], limitMs = 60_000): void {
    const isDone = (): boolean => isFullMesh(nodes) && haveSameRecords(nodes);
    this.runUntil(isDone, limitMs, 'a full mesh');
    converge(this, nodes, limitMs);
  }

  /** Lets `outsider` dial the hosts for half a minute, and asserts that none of them admits it. */
  assertRefused(outsider: SimNode, nodes: readonly SimNode[], code: string): void {
    const admissions = (): number => outsider.status().counters['handshakes-ok'] ?? 0;
    const before = admissions();
    outsider.connect(nodes);
    this.run(30_000);
    assert.equal(admissions(), before, 'the outsider had a session');
    assert.ok(nodes.every(({ mesh }) => !mesh.canReach(outsider.name)));
    assert.ok(listCloseCodes(outsider).includes(code), listCloseCodes(outsider).join());
  }
}

export const haveSameRecords = (nodes: readonly MemberNode[]): boolean =>
  new Set(nodes.map(({ members }) => [...members.store.records.keys()].sort().join())).size === 1;

/** Returns the codes with which a router's sessions have ended. */
export const listCloseCodes = (node: SimNode): string[] =>
  Object.keys(node.status().counters).flatMap(
    (name) => /^connections-ended-(.*)/.exec(name)?.slice(1) ?? [],
  );
