import jakarta.jms.Message;
import jakarta.jms.MessageListener;
import jakarta.resource.ResourceException;
import jakarta.resource.spi.BootstrapContext;
import jakarta.resource.spi.endpoint.MessageEndpoint;
import jakarta.resource.spi.endpoint.MessageEndpointFactory;
import jakarta.resource.spi.work.Work;
import jakarta.resource.spi.work.WorkManager;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.IntPredicate;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;
import org.apache.activemq.artemis.core.remoting.impl.netty.NettyConnectorFactory;
import org.apache.activemq.artemis.core.transaction.impl.XidImpl;
import org.apache.activemq.artemis.ra.ActiveMQResourceAdapter;
import org.apache.activemq.artemis.ra.inflow.ActiveMQActivationSpec;
import org.junit.Assert;

/** The part of an application server that a resource adapter needs: threads, endpoints and XA transactions. */
final class Container implements AutoCloseable {
  private final ActiveMQResourceAdapter adapter = new ActiveMQResourceAdapter();
  private final Semaphore finishedWork = new Semaphore(0);

  /** How the container ends the transaction of a delivery. With TRY_COMMIT, the broker may refuse to prepare it. */
  enum Ending { COMMIT, TRY_COMMIT, ROLL_BACK, STAY_PREPARED }

  /** A message-driven bean. It gets no transaction if it was deployed without XA. */
  interface Bean {
    Ending onMessage(Message message, Transaction transaction) throws Exception;
  }

  Container() throws ResourceException {
    URI address = URI.create("tcp://" + Main.CORE);
    adapter.setConnectorClassName(NettyConnectorFactory.class.getName());
    adapter.setConnectionParameters("host=" + address.getHost() + ";port=" + address.getPort());

    WorkManager threads = proxy(WorkManager.class, (self, method, arguments) -> {
      new Thread(() -> {
        ((Work) arguments[0]).run();
        finishedWork.release();
      }).start();
      return null;
    });
    adapter.start(proxy(BootstrapContext.class, (self, method, arguments) -> method.getName().equals("getWorkManager") ? threads : null));
  }

  private static <T> T proxy(Class<T> type, InvocationHandler handler) {
    return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, handler));
  }

  /** Returns the settings for a bean. They are the defaults, except that the destination is not looked up in JNDI. */
  ActiveMQActivationSpec spec(Class<?> type, String destination) throws ResourceException {
    var spec = new ActiveMQActivationSpec();
    spec.setResourceAdapter(adapter);
    spec.setDestinationType(type.getName());
    spec.setDestination(destination);
    spec.setUseJNDI(false);
    return spec;
  }

  /** Returns when all sessions consume. The adapter repeats a failed setup forever. */
  Deployment deploy(ActiveMQActivationSpec spec, boolean usesXa, Bean bean) throws ResourceException, InterruptedException {
    var deployment = new Deployment(spec, usesXa, bean);
    adapter.endpointActivation(deployment, spec);
    Assert.assertTrue("the adapter cannot set up " + spec, finishedWork.tryAcquire(Main.TIMEOUT_MS, TimeUnit.MILLISECONDS));
    return deployment;
  }

  @Override
  public void close() {
    adapter.stop();
  }

  /** An XA transaction with a branch for each resource. */
  static final class Transaction {
    private final byte[] id = UUID.randomUUID().toString().getBytes();
    private final List<Branch> branches = new ArrayList<>();

    private record Branch(XAResource resource, Xid xid) { }

    void enlist(XAResource resource) throws XAException {
      var branch = new Branch(resource, new XidImpl(new byte[] {(byte) branches.size()}, 1, id));
      resource.start(branch.xid, XAResource.TMNOFLAGS);
      branches.add(branch);
    }

    /** Returns how the transaction has really ended. */
    private Ending end(Ending ending) throws XAException {
      try {
        for (Branch branch : branches) {
          branch.resource.end(branch.xid, XAResource.TMSUCCESS);
          if (ending == Ending.ROLL_BACK) {
            branch.resource.rollback(branch.xid);
          } else {
            branch.resource.prepare(branch.xid);
          }
        }
      } catch (XAException failure) {
        if (ending != Ending.TRY_COMMIT) {
          throw failure;
        }
        abandon();
        return Ending.ROLL_BACK;
      }

      if (ending == Ending.COMMIT || ending == Ending.TRY_COMMIT) {
        for (Branch branch : branches) {
          branch.resource.commit(branch.xid, false);
        }
      }
      return ending;
    }

    /** Rolls back the branches that the broker still has. */
    private void abandon() {
      for (Branch branch : branches) {
        try {
          branch.resource.rollback(branch.xid);
        } catch (XAException failure) {
          System.err.println("the rollback of an abandoned branch returned " + failure.errorCode);
        }
      }
    }
  }

  final class Deployment implements MessageEndpointFactory, AutoCloseable {
    /** The XA resource of each session. */
    final List<XAResource> resources = new CopyOnWriteArrayList<>();
    /** The number of each message whose delivery was not rolled back, or else a failure. */
    private final BlockingQueue<Object> results = new LinkedBlockingQueue<>();
    private final ActiveMQActivationSpec spec;
    private final boolean usesXa;
    private final Bean bean;
    private IntPredicate isIgnored = number -> false;

    private Deployment(ActiveMQActivationSpec spec, boolean usesXa, Bean bean) {
      this.spec = spec;
      this.usesXa = usesXa;
      this.bean = bean;
    }

    /** Lets the messages with these numbers arrive any number of times. */
    void ignore(IntPredicate numbers) {
      isIgnored = numbers;
    }

    /** Waits for `count` messages, and returns their numbers in ascending order. */
    List<Integer> take(int count) throws InterruptedException {
      List<Integer> numbers = new ArrayList<>();
      while (numbers.size() < count) {
        Object result = results.poll(Main.TIMEOUT_MS, TimeUnit.MILLISECONDS);
        if (!(result instanceof Integer number)) {
          throw new AssertionError("got only " + numbers, (Throwable) result);
        }
        if (!isIgnored.test(number)) {
          numbers.add(number);
        }
      }
      numbers.sort(null);
      return numbers;
    }

    /** Undeploys the bean. Fails if it has received more than the test has taken. */
    @Override
    public void close() {
      adapter.endpointDeactivation(this, spec);
      results.removeIf(result -> result instanceof Integer number && isIgnored.test(number));
      Assert.assertEquals(List.of(), List.copyOf(results));
    }

    @Override
    public MessageEndpoint createEndpoint(XAResource resource) {
      if (resource != null) {
        resources.add(resource);
      }
      return new Endpoint(resource);
    }

    @Override
    public MessageEndpoint createEndpoint(XAResource resource, long timeout) {
      return createEndpoint(resource);
    }

    @Override
    public boolean isDeliveryTransacted(Method method) {
      return usesXa;
    }

    @Override
    public String getActivationName() {
      return spec.getDestination();
    }

    @Override
    public Class<?> getEndpointClass() {
      return Endpoint.class;
    }

    private final class Endpoint implements MessageEndpoint, MessageListener {
      private final XAResource resource;
      private Transaction transaction;
      private Ending ending;
      private int number;

      Endpoint(XAResource resource) {
        this.resource = resource;
      }

      @Override
      public void beforeDelivery(Method method) {
        ending = Ending.ROLL_BACK;
        if (resource != null) {
          transaction = new Transaction();
          record(() -> transaction.enlist(resource));
        }
      }

      @Override
      public void onMessage(Message message) {
        record(() -> {
          number = message.getIntProperty("n");
          ending = bean.onMessage(message, transaction);
        });
        if (resource == null && ending == Ending.ROLL_BACK) {
          throw new IllegalStateException("without a transaction, a bean can only throw");
        }
      }

      @Override
      public void afterDelivery() {
        if (resource != null) {
          record(() -> ending = transaction.end(ending));
        }
        if (ending != Ending.ROLL_BACK) {
          results.add(number);
        }
      }

      @Override
      public void release() {
        transaction = null;
      }

      /** Passes a failure on to the test. The adapter would only log it. */
      private void record(Main.Case step) {
        try {
          step.run();
        } catch (Exception | AssertionError failure) {
          results.add(failure);
        }
      }
    }
  }
}
