/**
 * The command lines that e2e/host/repeat.test.ts runs twice each, in order. `$WORKLOAD` is a
 * network namespace, and `$RULES` a rule file. unit/cli/verbs.test.ts checks that no command is
 * missing.
 */

/** The commands for host1, while it is alone. */
export const SINGLE_HOST_COMMANDS: readonly string[] = [
  'prime',
  'connect 192.0.2.201',
  'connect 192.0.2.201 192.0.2.202',
  'connect --replace 192.0.2.202',
  'forget 192.0.2.202',
  'expose',
  'expose --closed',
  'expose --closed -h gateway.weave.local',
  'expose 10.99.0.1/24',
  'hide 10.99.0.1/24',
  'attach --no-gateway $WORKLOAD',
  'attach $WORKLOAD',
  'attach --name db $WORKLOAD',
  'attach 10.98.0.1/24 10.98.1.1/24 $WORKLOAD',
  'dns-add $WORKLOAD -h sql.weave.local',
  'dns-add 10.1.1.1 -h nas.weave.local',
  'dns-add --cname db.weave.local -h alias.weave.local',
  'dns-remove $WORKLOAD -h sql.weave.local',
  'dns-remove 10.1.1.1 -h nas.weave.local',
  'allow --yes web db:5432',
  'allow --yes --file $RULES',
  'allow --yes --remove mail db:25',
  'detach 10.98.0.1/24 $WORKLOAD',
  // This completes a command whose first half is already done.
  'detach 10.98.0.1/24 10.98.1.1/24 $WORKLOAD',
  'detach $WORKLOAD',
  'route add 192.168.7.0/24',
  'route add 192.168.8.0/24',
  'route add 192.168.7.0/24 --site office',
  'route revoke 192.168.7.0/24 host1',
  'route approve 192.168.7.0/24 host1',
  'route remove 192.168.8.0/24',
  'route decline 192.168.9.0/24',
  'route accept 192.168.9.0/24',
  'route add default',
];

/** The commands for host2, once it has connected to host1. */
export const SECOND_HOST_COMMANDS: readonly string[] = [
  'route use host1',
  'route use none',
  'stop',
];

/** The commands for host1, once host2 has stopped and host3 is running. All three are admins. */
export const ADMIN_COMMANDS: readonly string[] = [
  'rename host2 spare',
  'rmpeer spare',
  // This rotation makes host3 a worker with the grant `*`.
  'remove --yes spare',
  'grant host3 db',
  'grant --remove host3 * db',
  'remove --yes spare host3',
];

/** The commands for a second network, whose two hosts have addresses and names. */
export const NAMED_HOST_COMMANDS: readonly string[] = [
  'publish host1:25 host2:25',
  'publish --remove host1:25',
];
