/**
 * The options that `--help` lists under "Workloads". The IPAM and DNS options are defined in
 * addresses/options.ts and names/options.ts.
 */

import { bridgeOptions, ipv6RouterOptions } from '../host/options.ts';
import { flagOption, type ParsedOptions } from '../lib/core/option-spec.ts';

export const workloadOptions = {
  ...bridgeOptions,
  'no-expose': flagOption(
    'do not automatically give this host an overlay address and DNS name',
    'WEAVE_NO_EXPOSE',
  ),
  'no-dhcp': flagOption(
    'disable the DHCP server for virtual machines on the bridge',
    'WEAVE_NO_DHCP',
  ),
  ...ipv6RouterOptions,
  'no-masq-local': flagOption('preserve the source address of external traffic to local workloads'),
};

export type WorkloadsConfig = ReturnType<typeof buildWorkloadsConfig>;

export function buildWorkloadsConfig(values: ParsedOptions<typeof workloadOptions>) {
  return {
    /** Whether this host automatically gets an overlay address and DNS name. */
    exposesItself: !values['no-expose'],
    /** Whether to run the DHCP server for VMs on the bridge. */
    answersDhcp: !values['no-dhcp'],
    noMasqLocal: values['no-masq-local'],
  };
}
