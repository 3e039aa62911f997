/* Drops frames longer than 1,000 bytes. */
#include "fabric_function.h"

FABRIC_LICENCE("Dual MIT/GPL");

FABRIC_FUNCTION
int small(struct __sk_buff *skb)
{
	return skb->len - fabric_frame(skb) > 1000 ? FABRIC_DROP : FABRIC_NEXT;
}
