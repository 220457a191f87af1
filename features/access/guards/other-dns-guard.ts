/**
 * Keeps the opening for an admin's DNS port from leading workers to another program's DNS server.
 * The gate loses that opening before the other server gets any query. If the host has access rules,
 * the gate leaves the decision to them (../tables/dns-exception-rules.ts).
 */
import { ALLOW_RULES_NFT_TABLE } from '../../../lib/api/host-resource-names.ts';
import { readOrNull } from '../../../lib/core/io/tolerant-read.ts';
import type { OtherDnsServerGuard } from '../../../workloads/names/dns-redirector.ts';
import { type AccessContext, listHostAddresses } from '../context.ts';
import { DNS_ADDRESS_SET, type DnsAdmissionTracker } from '../tables/dns-exception-rules.ts';
import type { AdminGate } from './admin-gate.ts';

export function createOtherDnsGuard(
  context: AccessContext,
  enforcement: { readonly dnsAdmission: DnsAdmissionTracker; updateGate(): void },
  gate: Pick<AdminGate, 'listClosedHosts'>,
): OtherDnsServerGuard {
  const { hostDeps, localPeer, sleeve, store } = context;
  const hasSet = (name: string): boolean =>
    readOrNull(() =>
      hostDeps.nft.listElements(hostDeps.netns.host, ALLOW_RULES_NFT_TABLE, name, 'inet'),
    ) !== null;
  return {
    mayYield() {
      // The tables of an earlier release, which a take-over inherits, admit every DNS query.
      if (!hasSet(`${DNS_ADDRESS_SET}4`) && hasSet('self4')) return false;
      // The workers that use an exit node need the opening, and only the gate can recognise them.
      const { protectedTargets, isExitNode } = store.state;
      if (!isExitNode || !gate.listClosedHosts().includes(localPeer)) return true;
      return listHostAddresses(context).some((each) => protectedTargets.includes(each));
    },
    admissionVersion: () => enforcement.dnsAdmission.version,
    async apply() {
      enforcement.updateGate();
      // The data plane's threads answer only after they have handled the earlier messages.
      await sleeve.status();
    },
  };
}
