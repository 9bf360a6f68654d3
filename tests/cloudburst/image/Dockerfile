# The stand-in for Cloudburst's image. The context is tests/cloudburst, with the compiled messages.proto in `messages`.
FROM python-base
RUN ln -s python3 /usr/bin/python3.6
COPY standin /standin
COPY programs/counting_client.py messages image/start.sh /
COPY image/alone.py /cloudburst/cloudburst/server/executor/server.py
COPY image/alone.py /cloudburst/cloudburst/server/scheduler/server.py
ENV PYTHONPATH=/standin STANDIN_MESSAGES=/messages
WORKDIR /cloudburst
CMD ["bash", "/start.sh"]
