"""The two shells that read requests from sockets and write answers.

Every connection begins at ``fast``, which answers the KV routes straight from the bytes, without a task or a
future. It takes only what cannot be misread (``heads``). At the first request that is anything else, the
connection goes to ``app``, with all bytes not yet used; it comes back with a request for a key, if it is
certain where the requests in between ended. Where many clients ask at a time, their requests are read
together and their answers sent together (``batches``); for one that asks again at once, the loop stays awake
(``polling``).

``app`` stands on aiohttp and serves every route. Two kinds of body exist only there: an answer in chunks,
which are sent as the client takes them (``streams``), and a request that is received into a file
(``uploads``). Requests with long bodies share each turn of the loop with everybody else
(``kvnode.scheduling.budget``).

Both count what they hold in one ``Gate``, and both get their answers from one ``Runner``, so that a client
cannot tell them apart.
"""
