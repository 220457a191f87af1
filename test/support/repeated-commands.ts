/**
 * The command lines that e2e/router/repeat.test.ts runs twice each, in order. They run on host1
 * unless they start with `@2`. `$WORKLOAD` is a network namespace, and `$RULES` a rule file.
 */
export const REPEATED_COMMANDS: readonly string[] = [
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
