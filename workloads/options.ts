/**
 * The options under the heading "Workloads" of `--help`. Those of the allocator and the name service
 * are in addresses/options.ts and names/options.ts.
 */
import { flag, type ValuesOf } from '../core/option-spec.js';
import { bridgeOptions, ipv6RouterOptions } from '../host/options.js';

export const workloadOptions = {
  ...bridgeOptions,
  'no-expose': flag(
    'do not give this host an address and a name on the overlay',
    'WEAVE_NO_EXPOSE',
  ),
  'no-dhcp': flag('give virtual machines on the bridge no addresses', 'WEAVE_NO_DHCP'),
  ...ipv6RouterOptions,
  'no-masq-local': flag('keep the source address of outside traffic to workloads of this host'),
};

export function buildWorkloadsConfig(values: ValuesOf<typeof workloadOptions>) {
  return {
    /** This host gets an address and a name on the overlay by itself. */
    exposesItself: !values['no-expose'],
    /** Virtual machines on the bridge get addresses. */
    answersDhcp: !values['no-dhcp'],
    noMasqLocal: values['no-masq-local'],
  };
}
