/**
 * Runs the membership services of one host on a real trust store. The mesh, IPAM and the disk are
 * fakes. Host N has the peer name 82:00:00:00:00:0N and the nickname `hostN`.
 */

import type { JoinTokenService } from '../../../../features/membership/join-token-service.ts';
import type { MemberChangeContext } from '../../../../features/membership/member-change-plan.ts';
import { buildMembersReport } from '../../../../features/membership/member-directory.ts';
import { MembershipMonitor } from '../../../../features/membership/membership-monitor.ts';
import { RemovalAndRotationService } from '../../../../features/membership/removal-and-rotation-service.ts';
import type { ListedJoinToken } from '../../../../lib/api/join/join-endpoints.ts';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { formatNetworkPassword } from '../../../../lib/core/crypto/network-password.ts';
import { formatPeerName, type PeerName } from '../../../../lib/core/peer-name.ts';
import type {
  MembershipOptions,
  StoredMembershipState,
} from '../../../../mesh/members/membership-types.ts';
import { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import { buildReport } from '../../../../router/report/build-report.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';
import { fake } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { memberContext } from '../../../support/member-context.ts';
import { hostKeyOf, networkPassword } from '../../../support/members.ts';
import { connection, HOST1_PEER, mesh, sampleReportInput } from '../../router/report/report-rig.ts';

const PASSWORD = formatNetworkPassword(new Uint8Array(16).fill(1), new Uint8Array(32).fill(2));
const HOUR_MS = 3_600_000;
export const START_MS = Date.parse('2020-01-01T00:00:00Z');

export const nameOf = (host: number): PeerName => (HOST1_PEER + host - 1) as PeerName;
export const peerOf = (host: number): string => formatPeerName(nameOf(host));
export const identityOf = (host: number, keyOwner = host) => ({
  name: nameOf(host),
  publicKey: hostKeyOf(nameOf(keyOwner)).publicKey,
});

/** Describes a 30-day token for 5,000 workers. */
export const listedToken = (
  id: string,
  fields: Partial<ListedJoinToken> = {},
): ListedJoinToken => ({
  id,
  role: 'worker',
  state: 'valid',
  issued: '2020-01-01T00:00:00.000Z',
  expires: '2020-01-31T00:00:00.000Z',
  uses: 2,
  maxUses: 5000,
  replaces: null,
  removeAfterSeconds: null,
  grants: [],
  members: ['host3', 'host4'],
  ...fields,
});

/** Passes all records of one host to another, as gossip does. */
export function replicate(from: NetworkMembership, to: NetworkMembership): void {
  to.receive([...from.store.records.values()], 'gossip');
}

export function addRule(admin: NetworkMembership, text: string, isActive = true): void {
  admin.setPolicies([{ type: 'rule', text, isActive }]);
}

/** The services of host 1, which starts as the only admin. */
export class MemberRig {
  wallMs = START_MS;
  /** The monotonic clock. Each reading advances it by `tickMs`, so that timeouts expire quickly. */
  nowMs = 0;
  tickMs = 1_000;
  /** The hosts in the topology, with their nicknames. All of them are neighbours of host 1. */
  readonly online = new Map([[nameOf(1), 'host1']]);
  /** The online hosts that do not confirm changes. */
  readonly silent = new Set<PeerName>();
  /** The hosts that have announced a shutdown, and may still be in the topology. */
  readonly stopping = new Set<PeerName>();
  readonly departed = new Set<PeerName>();
  /** The hosts that own addresses. Each owns 256. */
  readonly owners = new Set<PeerName>();
  ringEntries: { readonly version: number }[] = [];
  /** Returns the join tokens that host 1 has issued. */
  listTokens = (): readonly ListedJoinToken[] => [];
  /** Whether IPAM releases the addresses of revoked hosts. */
  releasesAddresses = true;
  diskError: Error | null = null;
  passwordFile: string | null = '/etc/weave/password';
  saved: StoredMembershipState | null = null;
  readonly env = testEnv({
    clock: { nowMs: () => (this.nowMs += this.tickMs), wallMs: () => this.wallMs },
  });
  readonly members = this.#create(1, { password: networkPassword(encodeUtf8(PASSWORD)) });
  readonly context = this.#createContext();
  readonly service = new RemovalAndRotationService(this.context);
  readonly monitor = new MembershipMonitor(this.context);

  /** Starts an online host with the current password, and returns its membership. */
  addAdmin(host: number): NetworkMembership {
    const password = networkPassword(encodeUtf8(this.members.password() ?? ''));
    const admin = this.#create(host, { password });
    replicate(this.members, admin);
    replicate(admin, this.members);
    this.#connect(host);
    return admin;
  }

  /** Admits an online worker. */
  addWorker(host: number, tokenId: string | null = null, issuer = this.members): void {
    issuer.admit(identityOf(host), { isAdmin: false, tokenId });
    replicate(issuer, this.members);
    this.#connect(host);
  }

  /** Rotates the password on another admin, which makes host 1 a worker. */
  rotateOn(admin: NetworkMembership): void {
    admin.prepareRotation().apply();
    replicate(admin, this.members);
  }

  /** Returns the numbers of the hosts whose keys host 1 accepts. */
  acceptedHosts(): number[] {
    const active = this.members.list().filter(({ status }) => status === 'active');
    return active.map(({ name }) => name - HOST1_PEER + 1).sort((a, b) => a - b);
  }

  activeRules(): string[] {
    return this.members.policies('rule').flatMap(({ isActive, text }) => (isActive ? text : []));
  }

  report() {
    const members = buildMembersReport(this.context);
    const problems = this.env.health.list();
    return buildReport(sampleReportInput({ sections: [{ members }], problems }));
  }

  #connect(host: number): void {
    this.online.set(nameOf(host), `host${host}`);
    this.wallMs += HOUR_MS;
  }

  #create(host: number, options: Pick<MembershipOptions, 'password'>): NetworkMembership {
    const name = nameOf(host);
    const deps = { random: new SeededRandom(host), wallMs: () => this.wallMs };
    return new NetworkMembership({ name, hostKey: hostKeyOf(name), ...options }, deps);
  }

  #createContext(): MemberChangeContext {
    const rig = this;
    const online = () => [...this.online].map(([name, nickname]) => ({ name, nickname }));
    const save = (content: StoredMembershipState): void => {
      if (this.diskError !== null) throw this.diskError;
      this.saved = content;
    };
    const keepsAddresses = (peer: PeerName): boolean =>
      !this.releasesAddresses || !this.members.isRevoked(peer);
    const owners = () =>
      [...this.owners]
        .filter(keepsAddresses)
        .map((peer) => ({ peer, nickname: '', addresses: 256 }));
    const context = memberContext(this.members, {
      env: this.env,
      peers: { targetCount: () => 0 },
      runner: {
        status: () =>
          mesh({
            peers: online().map((peer) => ({
              ...peer,
              uid: 1n,
              version: 1n,
              shortId: null,
              connections: [],
            })),
            connections: online()
              .slice(1)
              .map((peer) => connection({ peer })),
          }),
      },
      mesh: {
        catchUp: { isPending: false },
        topology: {
          get peers() {
            return new Map(online().map((peer) => [peer.name, peer]));
          },
        },
        membershipConfirmations: () =>
          [...this.online.keys()].filter((name) => !this.silent.has(name)),
        findPeer: (name) => online().find((peer) => peer.name === name),
        canReach: (name) => this.online.has(name),
        isExpectedAbsent: (name) => this.stopping.has(name),
        hasLeftPermanently: (name) => this.departed.has(name),
      },
      ipam: {
        client: {
          status: () => ({ owners: owners(), entries: this.ringEntries }),
        },
      },
      membershipStore: {
        get passwordFile() {
          return rig.passwordFile;
        },
        handleMembershipChanged: () => {
          if (!this.diskError) save(this.members.state());
        },
      },
      passwordStorage: {
        storeInCluster: null,
        commitRotation: (rotation) => {
          save(rotation.state);
          rotation.apply();
        },
      },
    });
    return {
      ...context,
      joinTokens: fake<JoinTokenService>({ listTokens: () => this.listTokens() }),
    };
  }
}
