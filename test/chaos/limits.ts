/**
 * The documented limits that the model relies on wherever it accepts more than one outcome. A unit
 * test checks that each document still contains the quoted words.
 */
export const LIMITS = {
  natNeedsRelay: ['docs/manual.md', 'their traffic is first relayed through a third host'],
  kernelForwards: ['docs/manual.md', 'The kernel forwards frames over VXLAN'],
  routerStopped: ['docs/manual.md', 'Workloads keep their interfaces'],
  sourceNameLapses: ['docs/rules.md', 'A source matches only while its name is registered.'],
  nameChanged: ['docs/rules.md', '`weave allow` and `weave status` show each of the following'],
  ownRouteWins: ['docs/rules.md', "A host's own routes take precedence,"],
  ownLanUnprotected: ['docs/rules.md', 'Rules protect neither the gateway host from its own LAN'],
  exitUnprotectedAtBoot: [
    'docs/security.md',
    'traffic is unprotected until the router has started',
  ],
  flushedFirewall: ['docs/security.md', 'While nftables is flushed'],
  operatorFirewall: ['docs/manual.md', 'that block particular addresses or ports'],
  udpBlocked: ['docs/manual.md', '`weave doctor` names the port to open'],
  narrowPath: ['docs/manual.md', 'If a path between hosts is too narrow for that MTU'],
  badLink: ['docs/manual.md', 'fails twice within two minutes'],
  portTaken: ['test/README.md', "Other programs don't stop the router."],
  needsForwarding: ['docs/rules.md', 'A host needs forwarding for its workloads to use a route.'],
  returnRoute: ['docs/rules.md', 'The LAN needs a return route'],
  awaitsApproval: [
    'docs/rules.md',
    'a route is used only while its gateway offers it and an admin',
  ],
  staleLease: ['docs/rules.md', "Renew the VM's DHCP lease after a migration"],
  leaseReserved: ['docs/manual.md', "A VM's address stays reserved"],
  protectedVmName: ['docs/manual.md', "A stopped VM's name is reserved only if an [access rule]"],
  oldPassword: ['docs/manual.md', '`weave status` warns on each of them'],
  renumbered: ['docs/manual.md', 'it gets a new one, and `weave status` says so for ten minutes'],
  removalUnknown: ['docs/security.md', 'is refused by every host that knows of the removal'],
  mayBeCutOff: ['docs/manual.md', 'keeps the absent hosts, and warns in `weave status`'],
  diskFull: ['workloads/README.md', 'If the disk is full or read-only, allocation fails'],
} as const;

export type Limit = keyof typeof LIMITS;
