import static java.nio.charset.StandardCharsets.UTF_8;

import jakarta.jms.BytesMessage;
import jakarta.jms.CompletionListener;
import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.XAConnection;
import jakarta.jms.XAConnectionFactory;
import jakarta.jms.XASession;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.LongAdder;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/**
 * B2, B3 and B6 with activemq-client, or with -Dcore=true the Artemis client. Prints its rate each second until it is killed.
 *
 * <p>Arguments: HOST:PORT WORKERS BATCH xa|local. With a batch of 0, the workers send persistent messages one at a time
 * to eight consumers. Otherwise pairs of workers pass batches to each other, with two-phase commit or in local
 * transactions. A single worker keeps 1,024 messages in flight.
 */
public final class JmsLoad {
  private static final boolean CORE = Boolean.getBoolean("core");
  private static final byte[] BODY = new byte[1024];
  private static final int QUEUES = 8;
  private static final int MESSAGES_PER_WORKER = 100;
  private static final AtomicLong BRANCHES = new AtomicLong();
  private static final LongAdder RECEIVED = new LongAdder();

  private interface Step {
    void run() throws JMSException, XAException;
  }

  private record Forwarder(XASession session, MessageConsumer consumer, MessageProducer producer) {
    void branch(int receives, int sends) throws JMSException, XAException {
      var xid = new Branch(1, Long.toString(BRANCHES.incrementAndGet()).getBytes(UTF_8), new byte[1]);
      XAResource resource = session.getXAResource();
      resource.start(xid, XAResource.TMNOFLAGS);
      for (int i = 0; i < receives; i++) {
        Objects.requireNonNull(consumer.receive());
      }
      for (int i = 0; i < sends; i++) {
        send(session, producer);
      }
      resource.end(xid, XAResource.TMSUCCESS);
      resource.prepare(xid);
      resource.commit(xid, false);
      RECEIVED.add(receives);
    }
  }

  private record Branch(int getFormatId, byte[] getGlobalTransactionId, byte[] getBranchQualifier) implements Xid { }

  private record Window(Semaphore free) implements CompletionListener {
    @Override
    public void onCompletion(Message message) {
      free.release();
    }

    @Override
    public void onException(Message message, Exception error) {
      error.printStackTrace();
      System.exit(1);
    }
  }

  /** Only one of the two clients is on the class path. */
  private static <T> T create(Class<T> type, String name, String argument) {
    try {
      String prefix = CORE ? "org.apache.activemq.artemis.jms.client." : "org.apache.activemq.";
      return type.cast(Class.forName(prefix + name).getConstructor(String.class).newInstance(argument));
    } catch (ReflectiveOperationException error) {
      throw new IllegalStateException(error);
    }
  }

  /** Without a confirmation window, the Artemis client reports a send as complete before the broker has it. */
  private static Step pipeline(String url) throws JMSException {
    session(url).createConsumer(queue(0)).setMessageListener(message -> RECEIVED.increment());
    Session session = session(url + "?confirmationWindowSize=1048576");
    MessageProducer producer = session.createProducer(queue(0));
    var window = new Window(new Semaphore(1024));
    return () -> {
      BytesMessage message = session.createBytesMessage();
      message.writeBytes(BODY);
      window.free().acquireUninterruptibly();
      producer.send(message, window);
    };
  }

  private static Step forwarder(String url, int worker, int batch) throws JMSException, XAException {
    XAConnection connection = create(XAConnectionFactory.class, "ActiveMQXAConnectionFactory", url).createXAConnection();
    connection.start();
    XASession session = connection.createXASession();
    var forwarder = new Forwarder(session, session.createConsumer(queue(worker)), session.createProducer(queue(worker ^ 1)));
    forwarder.branch(0, MESSAGES_PER_WORKER);
    return () -> forwarder.branch(batch, batch);
  }

  private static Step localForwarder(String url, int worker, int batch) throws JMSException {
    Session session = connect(url).createSession(true, Session.SESSION_TRANSACTED);
    MessageConsumer consumer = session.createConsumer(queue(worker));
    MessageProducer producer = session.createProducer(queue(worker ^ 1));
    for (int i = 0; i < MESSAGES_PER_WORKER; i++) {
      send(session, producer);
    }
    session.commit();

    return () -> {
      for (int i = 0; i < batch; i++) {
        Objects.requireNonNull(consumer.receive());
        send(session, producer);
      }
      session.commit();
      RECEIVED.add(batch);
    };
  }

  private static Step sender(String url, int worker) throws JMSException {
    if (worker < QUEUES) {
      session(url).createConsumer(queue(worker)).setMessageListener(message -> RECEIVED.increment());
    }
    Session session = session(url);
    MessageProducer producer = session.createProducer(queue(worker % QUEUES));
    return () -> send(session, producer);
  }

  private static Connection connect(String url) throws JMSException {
    Connection connection = create(ConnectionFactory.class, "ActiveMQConnectionFactory", url).createConnection();
    connection.start();
    return connection;
  }

  private static Session session(String url) throws JMSException {
    return connect(url).createSession(false, Session.AUTO_ACKNOWLEDGE);
  }

  private static Queue queue(int number) {
    return create(Queue.class, CORE ? "ActiveMQQueue" : "command.ActiveMQQueue", "bench-" + number);
  }

  private static void send(Session session, MessageProducer producer) throws JMSException {
    BytesMessage message = session.createBytesMessage();
    message.writeBytes(BODY);
    producer.send(message);
  }

  private static void repeat(Step step) {
    try {
      while (true) {
        step.run();
      }
    } catch (JMSException | XAException error) {
      throw new IllegalStateException(error);
    }
  }

  private static void printRates() throws InterruptedException {
    long from = System.nanoTime();
    while (true) {
      Thread.sleep(1000);
      long now = System.nanoTime();
      System.out.println("received: " + RECEIVED.sumThenReset() * 1e9 / (now - from) + " msg/s");
      from = now;
    }
  }

  /** Runs the scenario. */
  public static void main(String[] arguments) throws JMSException, XAException, InterruptedException {
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      System.exit(1);
    });
    String url = "tcp://" + arguments[0];
    int workers = Integer.parseInt(arguments[1]);
    int batch = Integer.parseInt(arguments[2]);
    boolean isLocal = arguments[3].equals("local");

    List<Step> steps = new ArrayList<>();
    for (int worker = 0; worker < workers; worker++) {
      if (workers == 1) {
        steps.add(pipeline(url));
      } else if (batch == 0) {
        steps.add(sender(url, worker));
      } else if (isLocal) {
        steps.add(localForwarder(url, worker, batch));
      } else {
        steps.add(forwarder(url, worker, batch));
      }
    }

    steps.forEach(step -> new Thread(() -> repeat(step)).start());
    printRates();
  }
}
