"""Access rules as in Consul: who may read, list or write what.

A *policy* is a text with rules (``rules``): for keys, nodes, services, sessions and events by name or by
prefix, and for the cluster as a whole. A *token* has policies, directly or by *roles*; whoever shows its
secret may do what they allow. All of these are replicated rows of the store, which keeps them unread
(``store.commands.acl``); ``documents`` says what is in them, and ``directory`` finds them.

=============  ===============================================================================
``authorizer``  answers whether the rules of one token allow something
``commands``    what each command of the store needs
``seen``        the store as the owner of a token may see it: reads need no further question
=============  ===============================================================================

Everything here is pure: it has no clock and no network, and decides by the store alone. Who asks, and when,
is the business of ``kvnode.auth.enforcer``.
"""
