/**
 * Keeps the opening for an admin's DNS port from leading workers to another program's DNS server.
 * The gate loses that opening before the other server gets any query. If the host has access rules,
 * the gate leaves the decision to them (../tables/dns-exception-rules.ts).
 */
import { ALLOW_RULES_NFT_TABLE } from '../../../lib/api/host-resource-names.ts';
import type { Follower } from '../../../lib/core/io/follower.ts';
import { readOrNull } from '../../../lib/core/io/tolerant-read.ts';
import type { OtherDnsServerGuard } from '../../../workloads/names/dns-redirector.ts';
import { type AccessContext, listHostAddresses } from '../context.ts';
import { DNS_ADDRESS_SET, type DnsAdmissionTracker } from '../tables/dns-exception-rules.ts';
import type { AdminGate } from './admin-gate.ts';

/** @param gateFollower Gives the gate its table. */
export function createOtherDnsGuard(
  context: AccessContext,
  admission: DnsAdmissionTracker,
  gate: Pick<AdminGate, 'listClosedHosts'>,
  gateFollower: Follower,
): OtherDnsServerGuard {
  const { hostDeps, localPeer, sleeve, store, facts } = context;
  const hasSet = (name: string): boolean =>
    readOrNull(() =>
      hostDeps.nft.listElements(hostDeps.netns.host, ALLOW_RULES_NFT_TABLE, name, 'inet'),
    ) !== null;
  return {
    mayYield() {
      // The tables of an earlier release, which a take-over inherits, admit every DNS query.
      if (!hasSet(`${DNS_ADDRESS_SET}4`) && hasSet('self4')) return false;
      // The workers that use an exit node need the opening, and only the gate can recognise them.
      if (!facts.isExitNode.value || !gate.listClosedHosts().includes(localPeer)) return true;
      return listHostAddresses(context).some((each) => store.state.protectedTargets.includes(each));
    },
    admissionVersion: () => admission.version,
    async apply() {
      gateFollower.catchUp();
      if (gateFollower.failure !== null) throw gateFollower.failure.error;
      // The data plane's threads answer only after they have handled the earlier messages.
      await sleeve.status();
    },
  };
}
