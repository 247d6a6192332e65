"""The DNS interface: names under the agent's domain become catalog questions, answers become records.

server        UDP and TCP
packet_cache  responses that are given again while the replies that they were made of are valid
answer        one question from its bytes to its response
names         a question's name -> what is asked, pure
records       instances -> their order and their resource records
wire          bytes -> question, response -> the bytes that fit, pure
"""
