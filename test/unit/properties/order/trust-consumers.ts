/** Produces trust records of each kind on two admins, and computes what a third host derives. */

import { RuleSource } from '../../../../features/access/rules/rule-source.ts';
import { accessStateSchema } from '../../../../features/access/state.ts';
import {
  planPlacement,
  readSignedPlacements,
} from '../../../../features/docker/placements/signed-placements.ts';
import { RouteApprovals } from '../../../../features/gateway/lan/route-approvals.ts';
import { gatewayStateSchema } from '../../../../features/gateway/state.ts';
import { formatPublication } from '../../../../features/publications/publication.ts';
import { SigningKey } from '../../../../lib/core/crypto/host-key.ts';
import { formatPeerName, type PeerName } from '../../../../lib/core/peer-name.ts';
import { Grants, hostHolder } from '../../../../mesh/members/grants.ts';
import { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import { toSerialRange } from '../../../../mesh/members/serial-ranges.ts';
import {
  signTrustRecord,
  type TrustEntry,
  type TrustRecord,
} from '../../../../mesh/members/trust-record.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';
import { testContext } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { hostKeyOf, networkPassword } from '../../../support/members.ts';
import {
  authorityOf,
  listPublications,
  MemoryState,
  POLICY_PASSWORD,
} from '../../../support/policy-authority.ts';
import { rulesContext } from '../../../support/rules-context.ts';

const OBSERVER = 9 as PeerName;
const WORKERS = [5, 6] as PeerName[];
const NETWORKS = ['192.168.1.0/24', '192.168.2.0/24'];
const keys = new Map<number, ReturnType<typeof hostKeyOf>>();
function keyOf(seed: number) {
  if (!keys.has(seed)) keys.set(seed, hostKeyOf(seed as PeerName));
  return keys.get(seed) as ReturnType<typeof hostKeyOf>;
}

/** Creates a host with the password. It skips signature checks, which have their own tests. */
export const createMember = (name: number, state?: ReturnType<NetworkMembership['state']>) =>
  new NetworkMembership(
    {
      name: name as PeerName,
      hostKey: keyOf(name),
      password: networkPassword(POLICY_PASSWORD),
      state: state ?? null,
    },
    { random: new SeededRandom(name), wallMs: () => 0, verifySignature: () => true },
  );

/** Makes an admin sign something. `pick` and `variant` are each 0 or 1. */
type Change = (admin: NetworkMembership, pick: number, variant: number) => void;

const workerOf = (pick: number): PeerName => WORKERS[pick] as PeerName;
const tokenOf = (admin: NetworkMembership, variant: number) => `${admin.name}${variant}`.repeat(8);

function admit(
  admin: NetworkMembership,
  pick: number,
  variant: number,
  removeAfterSeconds?: number,
) {
  const host = { name: workerOf(pick), publicKey: keyOf(100 + 2 * pick + variant).publicKey };
  const tokenId = tokenOf(admin, variant);
  const grants = variant === 0 ? ['ci'] : [];
  admin.admit(host, { isAdmin: false, tokenId, label: 'worker', removeAfterSeconds, grants });
  return host;
}

/** A new kind of trust entry does not compile until a change that signs it is listed here. */
export const TRUST_CHANGES: Record<TrustEntry['type'], Change> = {
  certificate: (admin, pick, variant) => void admit(admin, pick, variant),
  revocation(admin, pick, variant) {
    const name = workerOf(pick);
    if (admin.store.certificates.get(name) === undefined) admit(admin, pick, 0);
    if (variant === 0) admin.removeWorkers([name]);
    else admin.admitLegacyPeer(name);
  },
  rule: (admin, pick, variant) =>
    admin.setPolicies([{ type: 'rule', text: `web [db${pick}]`, isActive: variant === 0 }]),
  route(admin, pick, variant) {
    const text = `${NETWORKS[pick]} ${formatPeerName(admin.name)} ${admin.store.holderOf(admin.name)?.keyId}`;
    admin.setPolicies([{ type: 'route', text, isActive: variant === 0 }]);
  },
  grant(admin, pick, variant) {
    const key = admin.store.holderOf(workerOf(pick));
    if (key)
      admin.setPolicies([
        { type: 'grant', text: `web ${hostHolder(key)}`, isActive: variant === 0 },
      ]);
  },
  publication(admin, pick, variant) {
    const ports = { protocol: 'tcp', first: 25, last: 25 } as const;
    const ends = { server: { host: workerOf(pick), ports }, target: { host: admin.name, ports } };
    const text = formatPublication(ends, admin);
    if (text) admin.setPolicies([{ type: 'publication', text, isActive: variant === 0 }]);
  },
  placement(admin, pick, variant) {
    const host = admin.store.acceptedKeyOf(workerOf(pick)) ? workerOf(pick) : admin.name;
    admin.setPolicies(planPlacement(admin, 'shop', new Map(variant ? [] : [[host, ['db']]])));
  },
  // Only one admin rotates, because concurrent rotations deliberately split the network.
  link: (admin) => void (admin.name === 1 && admin.prepareRotation().apply()),
  revokedToken: (admin, _pick, variant) => admin.revokeToken(tokenOf(admin, variant)),
  void(admin, pick) {
    // The host is a separate one, because only a host that has seen a discarded certificate can
    // remember its expiry.
    const host = { name: (7 + pick) as PeerName, publicKey: keyOf(200 + pick).publicKey };
    if (admin.name !== 1 || admin.rotatedBy !== null || admin.isRevoked(host.name)) return;
    admin.admit(host, { isAdmin: false, tokenId: null, removeAfterSeconds: 60 });
    const serial = admin.store.holderOf(host.name)?.ephemeral?.serial;
    if (serial === undefined) return;
    admin.expire([host]);
    const caKey = new SigningKey(networkPassword(POLICY_PASSWORD).caSeed);
    const entries = [{ type: 'void', ...toSerialRange(serial) } as const];
    admin.receive(
      [signTrustRecord(caKey, { isSnapshot: false, author: admin.name, entries })],
      'local',
    );
  },
};

export class TrustObserver {
  readonly #store = new MemoryState({
    ...accessStateSchema.parse({}),
    ...gatewayStateSchema.parse({}),
  });
  #parts = this.#start(createMember(OBSERVER));

  #start(members: NetworkMembership) {
    const deps = { authority: authorityOf(members), store: this.#store, env: testEnv() };
    const rules = new RuleSource(rulesContext(deps), deps.authority);
    const { scheduler } = deps.env;
    return {
      members,
      rules,
      scheduler,
      approvals: new RouteApprovals(testContext(deps), deps.authority),
    };
  }

  restart(): void {
    this.#parts = this.#start(createMember(OBSERVER, this.#parts.members.state()));
  }

  receive(record: TrustRecord): void {
    const { members, scheduler, approvals } = this.#parts;
    members.receive([record], 'gossip');
    scheduler.catchUp();
    approvals.update();
  }

  observe() {
    const { members, rules, approvals } = this.#parts;
    // A host deliberately keeps denying a key whose revocation a rotation has dropped, so neither
    // the grants nor the members are compared with the denylist applied.
    const { certificates } = members.store;
    const policiesOf = () => members.store.policiesOf('grant');
    const acceptedKeyOf = (name: PeerName) => members.store.holderOf(name);
    const grants = new Grants({ policiesOf, certificates, acceptedKeyOf });
    return {
      caKey: members.caKey,
      grants: [grants.admins, grants.byWorker],
      members: Object.fromEntries(
        members.list().map(({ status: _, publicKey: __, ...member }) => [member.keyId, member]),
      ),
      workers: WORKERS.map((name) => [members.revocationReasonOf(name), members.isRevoked(name)]),
      revocations: Object.fromEntries(members.revocations().map((entry) => [entry.keyId, entry])),
      tokens: [members.usedTokens(), members.store.revokedTokens],
      rules: rules.describeOrigins(),
      publications: listPublications(members),
      placements: readSignedPlacements(members),
      routes: approvals.networks().map((network) => [network, approvals.describe(network, [])]),
    };
  }
}
